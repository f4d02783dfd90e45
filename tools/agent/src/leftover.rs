//! What a shutdown leaves unsent, and its report. The next start sends it, but there may be none.

use crate::loss::log_loss;

#[derive(Debug, Default)]
pub struct Leftover {
    /// The bytes of lines that only their file or journal has.
    pub source_bytes: u64,
    /// The bytes of unfinished lines and records, which the state directory has.
    pub unfinished_bytes: u64,
    /// The bytes of the spools, which are compressed.
    pub spool_bytes: u64,
    /// The inputs that may have more, of unknown size.
    pub unread_inputs: Vec<String>,
}

impl Leftover {
    pub fn add(&mut self, other: Self) {
        self.source_bytes += other.source_bytes;
        self.unfinished_bytes += other.unfinished_bytes;
        self.spool_bytes += other.spool_bytes;
        self.unread_inputs.extend(other.unread_inputs);
    }

    /// Warns, unless nothing is left.
    pub fn report(&self) {
        let Self { source_bytes, unfinished_bytes, spool_bytes, unread_inputs } = self;
        let bytes = source_bytes + unfinished_bytes + spool_bytes;
        if bytes == 0 && unread_inputs.is_empty() {
            return;
        }

        let unread_inputs = if unread_inputs.is_empty() { None } else { Some(unread_inputs.join(", ")) };
        log_loss!(
            WARN,
            source_bytes,
            unfinished_bytes,
            spool_bytes,
            unread_inputs = unread_inputs.as_deref(),
            "the stop has left {bytes} bytes unsent; the next start sends them, so run the agent with --once \
             before its state-dir or the logs are deleted"
        );
    }
}
