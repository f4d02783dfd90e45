//! Scrubbing: a log's flushed bytes are read again and checked, a piece at a time.

use loggos_protocol::ids::Offset;

use crate::{Log, LogError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// So many bytes are intact; the next piece begins at this offset.
    Intact {
        next: Offset,
        /// How much was read.
        bytes: usize,
    },
    /// There is nothing more that is flushed.
    End,
    /// The batch that contains this offset is corrupt or missing. After [`Log::survey`] it is skipped.
    Corrupt(Offset),
}

impl Log {
    /// Reads up to `max_bytes` of flushed batches from `from` on, one at least, and checks them. Waits for
    /// the disk.
    ///
    /// # Errors
    /// The disk's, and `OutOfRange`.
    pub fn scrub(&self, from: Offset, max_bytes: usize) -> Result<Scrubbed, LogError> {
        let from = from.max(self.log_start());
        let checked = self.read(from, self.flushed_end(), (max_bytes, true)).and_then(|slice| {
            let Some(mut slice) = slice else { return Ok(Scrubbed::End) };
            Ok(Scrubbed::Intact { next: slice.verify()?, bytes: slice.len() })
        });
        match checked {
            Err(LogError::Missing { next, .. }) => Ok(Scrubbed::Intact { next, bytes: 0 }),
            Err(LogError::Corrupt { .. }) => Ok(Scrubbed::Corrupt(from)),
            checked => checked,
        }
    }
}
