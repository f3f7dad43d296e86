//! The regular expressions of routes. Their compiled forms are a cache of limited size, because an expression of a few
//! bytes can take megabytes once it has been compiled and used on each thread.
//!
//! Invariant: whether an expression is in the cache changes the cost of a match, but never its result. A request that
//! cannot pay that cost is refused.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use corten_api::rules::ingress::sized_regex;
use regex_automata::Input;
use regex_automata::meta::{Cache, Regex};
use regex_automata::util::captures::Captures;
use regex_automata::util::pool::Pool;
use serde::{Deserialize, Serialize};

use super::Budget;

/// The extra bytes of input that each match of a regular expression is charged for. They cover the compilation, which
/// happens at the expression's first match.
const COMPILE_BYTES: usize = 32;
/// The bytes of input that a request is charged for when it compiles an expression that has left the cache. Unlike the
/// first compilation, this can happen for every request.
const RECOMPILE_BYTES: usize = 256;
/// The estimated cost of matching a regular expression is charged once for every this many capture groups. Groups make
/// a match slower, because finding them copies their offsets at each state of the automaton.
const GROUPS_PER_STATE: usize = 16;
/// The memory of a compiled expression that the regex library does not report, in bytes.
const OVERHEAD_BYTES: usize = 8 << 10;

/// The memory of all compiled expressions of this process.
pub static COMPILED: CompiledMemory = CompiledMemory::new(256 << 20);

/// Counts the memory of compiled expressions, in bytes.
#[derive(Debug)]
pub struct CompiledMemory {
    used: AtomicUsize,
    limit: AtomicUsize,
}

/// A regular expression, compiled when it is used. An invalid one matches nothing.
#[derive(Debug, Serialize, Deserialize)]
pub struct Pattern {
    text: String,
    #[serde(skip)]
    state: RwLock<State>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    New,
    Invalid,
    Compiled(Box<Compiled>),
    /// The expression has left the cache, or has found no room there. Its automaton has this size in bytes.
    Evicted(usize),
}

#[derive(Debug)]
struct Compiled {
    regex: Regex,
    automaton_bytes: usize,
    /// The scratch space of each thread that has used the expression, with its bytes that are counted in `bytes`.
    scratch: Pool<Option<(Cache, usize)>>,
    /// What this expression has added to `memory`.
    bytes: AtomicUsize,
    memory: &'static CompiledMemory,
}

impl CompiledMemory {
    const fn new(limit: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
        }
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// Sets the use beyond which nothing more is kept. Expressions that are kept already stay.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Relaxed);
    }

    fn is_exceeded(&self) -> bool {
        self.used() > self.limit()
    }
}

impl Pattern {
    pub fn new(text: String) -> Self {
        Self {
            text,
            state: RwLock::default(),
        }
    }

    /// Whether the regular expression matches `value`. Also false if the expression is invalid, or if `budget` does not
    /// allow the attempt.
    pub fn matches(&self, value: &[u8], budget: &mut Budget) -> bool {
        self.matches_within(&COMPILED, value, budget)
    }

    /// The capture groups of the expression's match in `value`. `None` if the expression is invalid. Call it only with a
    /// value that [`Self::matches`] has accepted, because it charges nothing to the request.
    pub fn captures(&self, value: &[u8]) -> Option<Captures> {
        self.with_compiled(&COMPILED, &mut Budget::full(), |compiled, _| {
            let mut captures = compiled.regex.create_captures();
            let input = Input::new(value);
            compiled
                .search(|regex, cache| regex.search_captures_with(cache, &input, &mut captures));
            captures
        })
    }

    /// The memory that the compiled expression takes, in bytes.
    pub fn held_bytes(&self) -> usize {
        match &*self.state.read().unwrap_or_else(PoisonError::into_inner) {
            State::Compiled(compiled) => compiled.bytes.load(Relaxed),
            _ => 0,
        }
    }

    /// Frees the compiled expression, unless a request uses it just now. Returns the bytes that were freed.
    pub fn evict(&self) -> usize {
        let Ok(mut state) = self.state.try_write() else {
            return 0;
        };
        let State::Compiled(compiled) = &*state else {
            return 0;
        };
        let bytes = compiled.bytes.load(Relaxed);
        *state = State::Evicted(compiled.automaton_bytes);
        bytes
    }

    fn matches_within(
        &self,
        memory: &'static CompiledMemory,
        value: &[u8],
        budget: &mut Budget,
    ) -> bool {
        let found = self.with_compiled(memory, budget, |compiled, budget| {
            let groups = compiled.regex.captures_len().div_ceil(GROUPS_PER_STATE);
            let input = Input::new(value).earliest(true);
            budget.charge(
                value.len() + COMPILE_BYTES,
                compiled.automaton_bytes * groups,
            ) && compiled.search(|regex, cache| regex.search_half_with(cache, &input).is_some())
        });
        found == Some(true)
    }

    /// Runs `work` with the compiled expression, which is kept afterwards if `memory` has room. `None` if the expression
    /// is invalid, or if `budget` does not allow compiling it again.
    fn with_compiled<T>(
        &self,
        memory: &'static CompiledMemory,
        budget: &mut Budget,
        work: impl FnOnce(&Compiled, &mut Budget) -> T,
    ) -> Option<T> {
        match &*self.state.read().unwrap_or_else(PoisonError::into_inner) {
            State::Compiled(compiled) => return Some(work(compiled, budget)),
            State::Invalid => return None,
            State::Evicted(bytes) if !budget.charge(RECOMPILE_BYTES, *bytes) => return None,
            State::Evicted(_) | State::New => {}
        }
        let compiled = Compiled::new(&self.text, memory);
        let result = compiled.as_ref().map(|compiled| work(compiled, budget));
        // The lock is not awaited, because another thread may hold it for a whole match.
        if let Ok(mut state) = self.state.try_write() {
            *state = match compiled {
                None => State::Invalid,
                Some(compiled) if memory.is_exceeded() => State::Evicted(compiled.automaton_bytes),
                Some(compiled) => State::Compiled(Box::new(compiled)),
            };
        }
        result
    }
}

impl Clone for Pattern {
    fn clone(&self) -> Self {
        Self::new(self.text.clone())
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Compiled {
    fn new(text: &str, memory: &'static CompiledMemory) -> Option<Self> {
        let (regex, automaton_bytes) = sized_regex(text)?;
        let compiled = Self {
            regex,
            automaton_bytes,
            scratch: Pool::new(|| None),
            bytes: AtomicUsize::new(0),
            memory,
        };
        compiled.hold(compiled.regex.memory_usage() + OVERHEAD_BYTES);
        Some(compiled)
    }

    /// Runs a search with this thread's scratch space. If the search makes that grow beyond the limit, it is freed.
    fn search<T>(&self, search: impl FnOnce(&Regex, &mut Cache) -> T) -> T {
        let mut scratch = self.scratch.get();
        let (cache, counted) = scratch.get_or_insert_with(|| (self.regex.create_cache(), 0));
        let result = search(&self.regex, cache);
        let bytes = cache.memory_usage();
        if bytes > *counted {
            self.hold(bytes - std::mem::replace(counted, bytes));
            if self.memory.is_exceeded() {
                *scratch = None;
                self.bytes.fetch_sub(bytes, Relaxed);
                self.memory.used.fetch_sub(bytes, Relaxed);
            }
        }
        result
    }

    fn hold(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.memory.used.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Compiled {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_that_find_no_room_still_match_and_the_limit_holds() {
        static MEMORY: CompiledMemory = CompiledMemory::new(200 << 10);
        let patterns = vec![Pattern::new("^/[a-z]{100}$".to_owned()); 50];
        let path = format!("/{}", "a".repeat(100));
        for pattern in patterns.iter().chain(&patterns) {
            assert!(pattern.matches_within(&MEMORY, path.as_bytes(), &mut Budget::full()));
            assert!(!pattern.matches_within(&MEMORY, b"/a", &mut Budget::full()));
            assert!(MEMORY.used() <= MEMORY.limit());
        }
        assert!(patterns[0].held_bytes() > 0 && patterns[49].held_bytes() == 0);
        let used = MEMORY.used();
        assert_eq!(patterns.iter().map(Pattern::evict).sum::<usize>(), used);
        assert_eq!(MEMORY.used(), 0);
    }

    #[test]
    fn a_request_pays_for_compiling_an_expression_again() {
        static ENOUGH: CompiledMemory = CompiledMemory::new(usize::MAX);
        static NONE: CompiledMemory = CompiledMemory::new(0);
        let is_spent_by_200_matches = |memory| {
            let pattern = Pattern::new("^/a{1000}".to_owned());
            let mut budget = Budget::full();
            for _ in 0..200 {
                pattern.matches_within(memory, b"/", &mut budget);
            }
            budget.is_spent()
        };
        assert!(!is_spent_by_200_matches(&ENOUGH));
        assert!(is_spent_by_200_matches(&NONE));
    }
}
