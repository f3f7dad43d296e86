//! Copies of objects in other forms than JSON (protobuf, compressed for lists), kept while there is room for them.
//!
//! Does not make them, and does not hold the objects. Invariant: all copies of one server's objects together take no more than the
//! objects themselves, or [`ROOM_MIN`]; one that somebody asked for lately is not given up for another, so that a list too large for the room finds part
//! of its copies each time instead of none.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::http::gzip::Deflated;

/// Room that there always is, in bytes.
const ROOM_MIN: usize = 16 << 20;
/// Nobody asked for it this long: it makes room when another copy needs it.
const IDLE: Duration = Duration::from_secs(3);
/// Nobody asked for it this long: it goes. Informers ask once, when they begin.
const FORGOTTEN: Duration = Duration::from_mins(10);
/// Copies that are looked at in one go.
const LOOKS: usize = 8;

/// What can be kept as a copy.
pub trait Form: Clone + std::fmt::Debug + Send + Sync + 'static {
    /// Bytes that it takes.
    fn size(&self) -> usize;
}

impl Form for Bytes {
    fn size(&self) -> usize {
        self.len()
    }
}

impl Form for Arc<Deflated> {
    fn size(&self) -> usize {
        self.bytes().len()
    }
}

/// Where copies are counted.
#[derive(Debug, Default)]
pub(super) struct Shelf {
    /// Bytes of the objects themselves.
    objects: AtomicUsize,
    /// Bytes of the copies, and how many there are.
    held: AtomicUsize,
    count: AtomicUsize,
    /// Those that may have to make room, looked at from the front.
    line: Mutex<VecDeque<Weak<dyn Kept>>>,
}

impl Shelf {
    /// Objects of so many bytes are in the caches from now on.
    pub(super) fn objects_came(&self, bytes: usize) {
        self.objects.fetch_add(bytes, Ordering::Relaxed);
    }

    /// And so many are not any more.
    pub(super) fn objects_left(&self, bytes: usize) {
        self.objects.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Bytes of all copies.
    pub(super) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes that all copies may take.
    fn room(&self) -> usize {
        ROOM_MIN.max(self.objects.load(Ordering::Relaxed))
    }

    /// Counts so many bytes more, if there is or can be made room for them.
    fn take(&self, bytes: usize, now: Instant) -> bool {
        let fits = || self.held.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.room();
        if fits() {
            return true;
        }
        self.give(bytes);
        self.clear(now, IDLE);
        if fits() {
            return true;
        }
        self.give(bytes);
        false
    }

    fn give(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Lets go of what is forgotten among the next few in line. Called now and then.
    pub(super) fn tidy(&self, now: Instant) {
        self.clear(now, FORGOTTEN);
    }

    /// Lets go of copies that nobody has asked for in this time, among the next few in line.
    fn clear(&self, now: Instant, idle: Duration) {
        let mut line = self.line.lock();
        for _ in 0..LOOKS.min(line.len()) {
            let Some(next) = line.pop_front() else { return };
            if next.upgrade().is_some_and(|copy| !copy.let_go(now, idle)) {
                line.push_back(next);
            }
        }
    }

    fn line_up(&self, copy: Weak<dyn Kept>) {
        let mut line = self.line.lock();
        // Objects go without a word to the line.
        if line.len() > 2 * self.count.load(Ordering::Relaxed) + LOOKS {
            line.retain(|copy| copy.strong_count() > 0);
        }
        line.push_back(copy);
    }
}

/// A copy as the shelf sees it.
trait Kept: std::fmt::Debug + Send + Sync {
    /// Drops it if nobody has asked for it in this time. Whether it is gone, and with it its place in line.
    fn let_go(&self, now: Instant, idle: Duration) -> bool;
}

/// An object's copy in one form, if there is one.
#[derive(Debug)]
pub struct Spare<T: Form>(OnceLock<Arc<Place<T>>>);

#[derive(Debug)]
struct Place<T: Form> {
    state: Mutex<State<T>>,
    shelf: Arc<Shelf>,
}

#[derive(Debug)]
struct State<T> {
    copy: Option<T>,
    /// When somebody asked for it last.
    wanted: Instant,
    in_line: bool,
}

impl<T: Form> Default for Spare<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T: Form> Spare<T> {
    /// The copy, if it is there.
    pub fn get(&self) -> Option<T> {
        let mut state = self.0.get()?.state.lock();
        let copy = state.copy.clone()?;
        state.wanted = Instant::now();
        Some(copy)
    }

    /// Whether it is there.
    pub fn is_made(&self) -> bool {
        let place = self.0.get();
        place.is_some_and(|place| place.state.lock().copy.is_some())
    }

    /// Keeps a copy on the shelf if there is room.
    pub(super) fn keep(&self, shelf: &Arc<Shelf>, made: &T) {
        let wanted = Instant::now();
        if !shelf.take(made.size(), wanted) {
            return;
        }
        let place = self.0.get_or_init(|| {
            Arc::new(Place {
                state: Mutex::new(State {
                    copy: None,
                    wanted,
                    in_line: false,
                }),
                shelf: Arc::clone(shelf),
            })
        });
        let mut state = place.state.lock();
        state.wanted = wanted;
        if let Some(before) = state.copy.replace(made.clone()) {
            // Another one made it meanwhile.
            shelf.give(before.size());
        } else {
            shelf.count.fetch_add(1, Ordering::Relaxed);
        }
        let in_line = std::mem::replace(&mut state.in_line, true);
        drop(state);
        if !in_line {
            let place: Arc<dyn Kept> = Arc::clone(place) as _;
            shelf.line_up(Arc::downgrade(&place));
        }
    }

    /// Drops the copy.
    pub(super) fn clear(&self) {
        if let Some(place) = self.0.get() {
            place.clear(&mut place.state.lock());
        }
    }
}

impl<T: Form> Place<T> {
    fn clear(&self, state: &mut State<T>) {
        if let Some(copy) = state.copy.take() {
            self.shelf.give(copy.size());
            self.shelf.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl<T: Form> Kept for Place<T> {
    fn let_go(&self, now: Instant, idle: Duration) -> bool {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.wanted) >= idle {
            self.clear(&mut state);
        }
        state.in_line = state.copy.is_some();
        !state.in_line
    }
}

impl<T: Form> Drop for Place<T> {
    fn drop(&mut self) {
        self.clear(&mut self.state.lock());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPY: usize = 1 << 20;

    fn kept(shelf: &Arc<Shelf>, count: usize) -> Vec<Spare<Bytes>> {
        let spares: Vec<Spare<Bytes>> = (0..count).map(|_| Spare::default()).collect();
        for spare in &spares {
            spare.keep(shelf, &vec![0; COPY].into());
        }
        spares
    }

    fn made(spares: &[Spare<Bytes>]) -> usize {
        spares.iter().filter(|spare| spare.is_made()).count()
    }

    #[test]
    fn copies_in_other_forms_had_no_bound() {
        let shelf = Arc::default();
        let few = kept(&shelf, 100);
        assert_eq!((made(&few), shelf.held()), (16, ROOM_MIN));
        shelf.objects_came(30 * COPY);
        let more = kept(&shelf, 100);
        assert_eq!((made(&more), shelf.held()), (14, 30 * COPY));
        drop(few);
        assert_eq!(shelf.held(), 14 * COPY);
        // What left without a word does not fill the line, nor does what comes and goes.
        for _ in 0..100 {
            kept(&shelf, 10)[0].clear();
            more[0].clear();
            more[0].keep(&shelf, &vec![0; COPY].into());
        }
        assert!(shelf.line.lock().len() < 60);
        drop(more);
        assert_eq!((shelf.held(), shelf.count.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn copies_that_nobody_wants_make_room() {
        let shelf = Arc::default();
        let spares = kept(&shelf, 16);
        let later = Instant::now() + IDLE;
        spares[0].0.get().expect("a place").state.lock().wanted = later;
        assert!(shelf.take(COPY, later));
        assert_eq!(made(&spares), 16 - LOOKS + 1);
        assert!(spares[0].is_made() && !spares[1].is_made());
        // What had to go can come back.
        spares[1].keep(&shelf, &vec![0; COPY].into());
        assert!(spares[1].is_made());
        for _ in 0..4 {
            shelf.tidy(later);
        }
        assert!(spares[1].is_made());
        for _ in 0..4 {
            shelf.tidy(later + FORGOTTEN);
        }
        assert_eq!(made(&spares), 0);
    }
}
