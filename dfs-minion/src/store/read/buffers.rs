//! A pool of read buffers: page faults on a fresh megabyte cost more than the read itself.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A permit from the memory budget, if the read is subject to one.
pub(crate) type MemoryPermit = Option<OwnedSemaphorePermit>;

/// Maximum pooled buffers.
const POOLED_MAX: usize = 8;

/// Larger buffers are not pooled.
const POOLED_BYTES_MAX: usize = 1280 << 10;

/// Smaller buffers are cheap to allocate and are not pooled.
const POOLED_BYTES_MIN: usize = 64 << 10;

/// A bounded pool of buffers.
#[derive(Clone, Default)]
pub(crate) struct Buffers {
    pooled: Arc<Mutex<Vec<Vec<u8>>>>,
}

/// A buffer that returns to its pool on drop.
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    len: usize,
    pool: Buffers,
    room: MemoryPermit,
}

impl Buffers {
    /// Returns a buffer of `len` bytes with arbitrary content. The buffer holds the permit until
    /// dropped.
    pub(crate) fn take(&self, len: usize, room: MemoryPermit) -> Buffer {
        let pooled = (len >= POOLED_BYTES_MIN)
            .then(|| self.pooled.lock().pop())
            .flatten();
        let mut bytes = pooled.unwrap_or_default();
        if bytes.len() < len {
            // Allocate enough for later reads to reuse the buffer.
            let room = if len >= POOLED_BYTES_MIN {
                len.max(POOLED_BYTES_MAX)
            } else {
                len
            };
            bytes = vec![0; room];
        }
        Buffer {
            bytes,
            len,
            pool: self.clone(),
            room,
        }
    }
}

impl Buffer {
    /// Returns the bytes for filling.
    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }

    /// Releases the unused buffer and returns its permit.
    pub(crate) fn give_back(mut self) -> MemoryPermit {
        self.room.take()
    }

    /// Converts to shared bytes. The buffer returns to the pool when the last reference is dropped.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let size = self.bytes.len();
        if (POOLED_BYTES_MIN..=POOLED_BYTES_MAX).contains(&size) {
            let mut pooled = self.pool.pooled.lock();
            if pooled.len() < POOLED_MAX {
                pooled.push(std::mem::take(&mut self.bytes));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_buffers_return_to_the_pool() {
        let buffers = Buffers::default();
        let bytes = buffers.take(1 << 20, None).freeze();
        let part = bytes.slice(10..20);
        drop(bytes);
        assert_eq!(buffers.pooled.lock().len(), 0);
        drop(part);
        assert_eq!(buffers.pooled.lock().len(), 1);
        drop(buffers.take(100, None));
        assert_eq!(buffers.pooled.lock().len(), 1);
        assert_eq!(buffers.take(70 << 10, None).freeze().len(), 70 << 10);
    }
}
