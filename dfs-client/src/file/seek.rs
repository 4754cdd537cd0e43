//! SEEK_DATA and SEEK_HOLE, for tools that copy sparse files.

use super::{
    send::ignore_quota_error,
    state::{Content, File, State, content::Unplanned},
};
use crate::{cache::Part, error::Error};
use std::sync::Arc;

/// The target of lseek(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    /// Bytes that were written.
    Data,
    /// An unwritten or punched range, or the end of the file.
    Hole,
}

impl File {
    /// Returns the first matching offset from `offset` on. Returns `None` at or beyond the end of
    /// the file, or if no data follows. Flushes first, so that the extents are complete.
    pub(crate) async fn seek(
        self: &Arc<Self>,
        offset: u64,
        what: Seek,
    ) -> Result<Option<u64>, Error> {
        ignore_quota_error(self.flush().await)?;
        if !self.is_leased() {
            self.refresh().await?;
        }
        let mut at = offset;
        loop {
            let found = self.state.lock().find(at, what);
            match found {
                Ok(found) => return Ok(found),
                Err(Unplanned::Moved) => self.refresh().await.map(drop)?,
                Err(Unplanned::Unknown(from)) => {
                    // Do not rescan: in a file with very many extents, the earlier ones may be
                    // evicted.
                    at = from;
                    self.locate(from).await?;
                }
            }
        }
    }
}

impl State {
    fn find(&mut self, from: u64, what: Seek) -> Result<Option<u64>, Unplanned> {
        if self.committed.stale {
            return Err(Unplanned::Moved);
        }
        let size = self.size();
        let mut at = from;
        while at < size {
            let part = match &mut self.committed.content {
                Content::Inline(bytes) => inline_part(bytes.len() as u64, at, size),
                Content::Extents(extents) => {
                    let part = extents.part(at, size);
                    let end = part.range().end;
                    match part {
                        Part::Stored(_) if what == Seek::Hole => {
                            (Seek::Data, extents.stored_until(at))
                        }
                        Part::Stored(_) => (Seek::Data, end),
                        Part::Hole(_) => (Seek::Hole, end),
                        Part::Unknown(_) => return Err(Unplanned::Unknown(at)),
                    }
                }
            };
            let (is, end) = part;
            if is == what {
                return Ok(Some(at));
            }
            at = end;
        }
        Ok((what == Seek::Hole && from < size).then_some(size))
    }
}

/// Returns the kind and end of the part at `at`. Inline bytes are data; the rest is a hole.
fn inline_part(len: u64, at: u64, size: u64) -> (Seek, u64) {
    match at < len {
        true => (Seek::Data, len.min(size)),
        false => (Seek::Hole, size),
    }
}
