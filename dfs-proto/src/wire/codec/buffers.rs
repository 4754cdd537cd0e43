//! A pool of receive buffers for payloads, aligned to 4 KiB for direct I/O.
//!
//! Each buffer exposes exactly the payload's length. A fresh mebibyte costs 256 page faults, which
//! is more than copying into it. Released buffers are therefore pooled in power-of-two classes, up
//! to a process-wide limit, for as long as they are reused.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::{
    LazyLock,
    atomic::{AtomicUsize, Ordering},
};

const ALIGNMENT: usize = 4096;
/// The smallest and largest size class, as powers of two. Larger buffers are not pooled.
const SMALLEST: u32 = 13;
const LARGEST: u32 = 23;
/// The maximum number of pooled bytes over all classes.
const POOLED_BYTES_MAX: usize = 64 << 20;

/// The buffers of one size class. Reuse is LIFO, because the latest buffer is likely still in the
/// CPU cache.
#[derive(Default)]
struct Class {
    free: Vec<Vec<u8>>,
    /// The number of buffers at the bottom that were not taken since the last trim.
    idle: usize,
}

impl Class {
    fn take(&mut self) -> Option<Vec<u8>> {
        let taken = self.free.pop();
        self.idle = self.idle.min(self.free.len());
        taken
    }

    fn trim(&mut self) -> Vec<Vec<u8>> {
        let idle = self.free.drain(..self.idle).collect();
        self.idle = self.free.len();
        idle
    }
}

struct BufferPool {
    classes: Vec<Mutex<Class>>,
    bytes: AtomicUsize,
}

static POOL: LazyLock<BufferPool> = LazyLock::new(|| BufferPool {
    classes: (SMALLEST..=LARGEST).map(|_| Mutex::default()).collect(),
    bytes: AtomicUsize::new(0),
});

/// Returns the size class for `len` bytes, and its buffer size.
fn class_of(len: usize) -> (Option<&'static Mutex<Class>>, usize) {
    let size = len.next_power_of_two().max(1 << SMALLEST);
    let class = (size.trailing_zeros() - SMALLEST) as usize;
    match POOL.classes.get(class) {
        Some(queue) => (Some(queue), size),
        None => (None, len),
    }
}

/// Frees the pooled buffers that were not needed since the last call. Call it periodically.
pub fn trim_buffers() {
    for class in &POOL.classes {
        let idle = class.lock().trim();
        let bytes = idle.iter().map(Vec::len).sum();
        POOL.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// `len` bytes to be filled.
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Buffer {
    /// Returns a buffer of `len` bytes with arbitrary content.
    pub fn take(len: usize) -> Buffer {
        let (class, size) = class_of(len);
        let pooled = class.and_then(|class| class.lock().take());
        let memory = match pooled {
            Some(memory) => {
                POOL.bytes.fetch_sub(memory.len(), Ordering::Relaxed);
                memory
            }
            None => vec![0; size + ALIGNMENT],
        };
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        Buffer { memory, start, len }
    }

    /// Returns the bytes to fill.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.len]
    }

    /// Converts to shared bytes. The memory returns to the pool when the last reference is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory[self.start..][..self.len]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let memory = std::mem::take(&mut self.memory);
        let bytes = memory.len();
        let (Some(class), _) = class_of(self.len) else {
            return;
        };
        let before = POOL.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > POOLED_BYTES_MAX {
            POOL.bytes.fetch_sub(bytes, Ordering::Relaxed);
        } else {
            class.lock().free.push(memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_exact_and_used_again() {
        for len in [1, 4097, 65536, 65537, 1 << 20, (1 << 23) + 1] {
            let mut buffer = Buffer::take(len);
            buffer.bytes_mut().fill(3);
            let bytes = buffer.freeze();
            assert_eq!(bytes.len(), len);
            assert_eq!(bytes.as_ptr().align_offset(ALIGNMENT), 0);
            assert!(bytes.iter().all(|b| *b == 3));
        }
    }

    #[test]
    fn a_trim_frees_only_the_buffers_that_were_not_reused() {
        let mut class = Class::default();
        class.free.extend([vec![1], vec![2], vec![3]]);
        assert!(class.trim().is_empty());
        let reused = class.take();
        class.free.extend(reused);
        assert_eq!(class.trim(), [[1], [2]]);
        assert_eq!(class.trim(), [[3]]);
    }

    #[test]
    fn the_pool_stays_within_its_limit() {
        let many: Vec<_> = (0..100).map(|_| Buffer::take(1 << 20)).collect();
        drop(many);
        assert!(POOL.bytes.load(Ordering::Relaxed) <= POOLED_BYTES_MAX);
    }
}
