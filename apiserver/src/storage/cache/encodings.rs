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
const CAPACITY_MIN: usize = 16 << 20;
/// Nobody asked for it this long: it makes room when another copy needs it.
const IDLE: Duration = Duration::from_secs(3);
/// Nobody asked for it this long: it goes. Informers ask once, when they begin.
const EXPIRY: Duration = Duration::from_mins(10);
/// Copies that are looked at in one go.
const EVICTION_BATCH: usize = 8;

/// What can be kept as a copy.
pub trait Encoding: Clone + std::fmt::Debug + Send + Sync + 'static {
    /// Bytes that it takes.
    fn size(&self) -> usize;
}

impl Encoding for Bytes {
    fn size(&self) -> usize {
        self.len()
    }
}

impl Encoding for Arc<Deflated> {
    fn size(&self) -> usize {
        self.bytes().len()
    }
}

/// Where copies are counted.
#[derive(Debug, Default)]
pub(super) struct EncodingCache {
    /// Bytes of the objects themselves.
    objects: AtomicUsize,
    /// Bytes of the copies, and how many there are.
    held: AtomicUsize,
    count: AtomicUsize,
    /// Those that may have to make room, looked at from the front.
    eviction_queue: Mutex<VecDeque<Weak<dyn Evictable>>>,
}

impl EncodingCache {
    /// Objects of so many bytes are in the caches from now on.
    pub(super) fn add_object_bytes(&self, bytes: usize) {
        self.objects.fetch_add(bytes, Ordering::Relaxed);
    }

    /// And so many are not any more.
    pub(super) fn remove_object_bytes(&self, bytes: usize) {
        self.objects.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Bytes of all copies.
    pub(super) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes that all copies may take.
    fn capacity(&self) -> usize {
        CAPACITY_MIN.max(self.objects.load(Ordering::Relaxed))
    }

    /// Counts so many bytes more, if there is or can be made room for them.
    fn take(&self, bytes: usize, now: Instant) -> bool {
        let fits = || self.held.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.capacity();
        if fits() {
            return true;
        }
        self.release(bytes);
        self.clear(now, IDLE);
        if fits() {
            return true;
        }
        self.release(bytes);
        false
    }

    fn release(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Lets go of what is forgotten among the next few in line. Called now and then.
    pub(super) fn expire(&self, now: Instant) {
        self.clear(now, EXPIRY);
    }

    /// Lets go of copies that nobody has asked for in this time, among the next few in line.
    fn clear(&self, now: Instant, idle: Duration) {
        let mut eviction_queue = self.eviction_queue.lock();
        for _ in 0..EVICTION_BATCH.min(eviction_queue.len()) {
            let Some(next) = eviction_queue.pop_front() else {
                return;
            };
            if next
                .upgrade()
                .is_some_and(|copy| !copy.evict_if_idle(now, idle))
            {
                eviction_queue.push_back(next);
            }
        }
    }

    fn enqueue(&self, copy: Weak<dyn Evictable>) {
        let mut eviction_queue = self.eviction_queue.lock();
        // Objects go without a word to the line.
        if eviction_queue.len() > 2 * self.count.load(Ordering::Relaxed) + EVICTION_BATCH {
            eviction_queue.retain(|copy| copy.strong_count() > 0);
        }
        eviction_queue.push_back(copy);
    }
}

/// A copy as the shelf sees it.
trait Evictable: std::fmt::Debug + Send + Sync {
    /// Drops it if nobody has asked for it in this time. Whether it is gone, and with it its place in line.
    fn evict_if_idle(&self, now: Instant, idle: Duration) -> bool;
}

/// An object's copy in one form, if there is one.
#[derive(Debug)]
pub struct CachedEncoding<T: Encoding>(OnceLock<Arc<Entry<T>>>);

#[derive(Debug)]
struct Entry<T: Encoding> {
    state: Mutex<State<T>>,
    encodings: Arc<EncodingCache>,
}

#[derive(Debug)]
struct State<T> {
    copy: Option<T>,
    /// When somebody asked for it last.
    last_used: Instant,
    queued: bool,
}

impl<T: Encoding> Default for CachedEncoding<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T: Encoding> CachedEncoding<T> {
    /// The copy, if it is there.
    pub fn get(&self) -> Option<T> {
        let mut state = self.0.get()?.state.lock();
        let copy = state.copy.clone()?;
        state.last_used = Instant::now();
        Some(copy)
    }

    /// Whether it is there.
    pub fn is_cached(&self) -> bool {
        let entry = self.0.get();
        entry.is_some_and(|entry| entry.state.lock().copy.is_some())
    }

    /// Keeps a copy on the shelf if there is room.
    pub(super) fn keep(&self, encodings: &Arc<EncodingCache>, made: &T) {
        let last_used = Instant::now();
        if !encodings.take(made.size(), last_used) {
            return;
        }
        let entry = self.0.get_or_init(|| {
            Arc::new(Entry {
                state: Mutex::new(State {
                    copy: None,
                    last_used,
                    queued: false,
                }),
                encodings: Arc::clone(encodings),
            })
        });
        let mut state = entry.state.lock();
        state.last_used = last_used;
        if let Some(before) = state.copy.replace(made.clone()) {
            // Another one made it meanwhile.
            encodings.release(before.size());
        } else {
            encodings.count.fetch_add(1, Ordering::Relaxed);
        }
        let queued = std::mem::replace(&mut state.queued, true);
        drop(state);
        if !queued {
            let entry: Arc<dyn Evictable> = Arc::clone(entry) as _;
            encodings.enqueue(Arc::downgrade(&entry));
        }
    }

    /// Drops the copy.
    pub(super) fn clear(&self) {
        if let Some(entry) = self.0.get() {
            entry.clear(&mut entry.state.lock());
        }
    }
}

impl<T: Encoding> Entry<T> {
    fn clear(&self, state: &mut State<T>) {
        if let Some(copy) = state.copy.take() {
            self.encodings.release(copy.size());
            self.encodings.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl<T: Encoding> Evictable for Entry<T> {
    fn evict_if_idle(&self, now: Instant, idle: Duration) -> bool {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.last_used) >= idle {
            self.clear(&mut state);
        }
        state.queued = state.copy.is_some();
        !state.queued
    }
}

impl<T: Encoding> Drop for Entry<T> {
    fn drop(&mut self) {
        self.clear(&mut self.state.lock());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPY: usize = 1 << 20;

    fn kept(encodings: &Arc<EncodingCache>, count: usize) -> Vec<CachedEncoding<Bytes>> {
        let slots: Vec<CachedEncoding<Bytes>> =
            (0..count).map(|_| CachedEncoding::default()).collect();
        for slot in &slots {
            slot.keep(encodings, &vec![0; COPY].into());
        }
        slots
    }

    fn made(slots: &[CachedEncoding<Bytes>]) -> usize {
        slots.iter().filter(|slot| slot.is_cached()).count()
    }

    #[test]
    fn copies_in_other_forms_had_no_bound() {
        let encodings = Arc::default();
        let few = kept(&encodings, 100);
        assert_eq!((made(&few), encodings.held()), (16, CAPACITY_MIN));
        encodings.add_object_bytes(30 * COPY);
        let more = kept(&encodings, 100);
        assert_eq!((made(&more), encodings.held()), (14, 30 * COPY));
        drop(few);
        assert_eq!(encodings.held(), 14 * COPY);
        // What left without a word does not fill the line, nor does what comes and goes.
        for _ in 0..100 {
            kept(&encodings, 10)[0].clear();
            more[0].clear();
            more[0].keep(&encodings, &vec![0; COPY].into());
        }
        assert!(encodings.eviction_queue.lock().len() < 60);
        drop(more);
        assert_eq!(
            (encodings.held(), encodings.count.load(Ordering::Relaxed)),
            (0, 0)
        );
    }

    #[test]
    fn copies_that_nobody_wants_make_room() {
        let encodings = Arc::default();
        let slots = kept(&encodings, 16);
        let later = Instant::now() + IDLE;
        slots[0].0.get().expect("present").state.lock().last_used = later;
        assert!(encodings.take(COPY, later));
        assert_eq!(made(&slots), 16 - EVICTION_BATCH + 1);
        assert!(slots[0].is_cached() && !slots[1].is_cached());
        // What had to go can come back.
        slots[1].keep(&encodings, &vec![0; COPY].into());
        assert!(slots[1].is_cached());
        for _ in 0..4 {
            encodings.expire(later);
        }
        assert!(slots[1].is_cached());
        for _ in 0..4 {
            encodings.expire(later + EXPIRY);
        }
        assert_eq!(made(&slots), 0);
    }
}
