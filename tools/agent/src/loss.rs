//! The one way into the log for each line that admits a loss. Counters end with the process, so the log is
//! the only lasting trace of one.

/// Logs lines that are or may be lost. It takes `WARN` or `ERROR`, then the arguments of `tracing::warn!`.
/// The field `reserved`, which is never printed, gives the line the reserved room in the log's queue.
macro_rules! log_loss {
    ($level:ident, $($arguments:tt)+) => {
        tracing::event!(tracing::Level::$level, reserved = tracing::field::Empty, $($arguments)+)
    };
}

pub(crate) use log_loss;
