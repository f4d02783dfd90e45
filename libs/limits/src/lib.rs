//! Rate limits and backoff. Time is an argument.

mod backoff;
mod log_limiter;
mod token_bucket;

pub use backoff::Backoff;
pub use log_limiter::{LineBudget, LogLimiter, Suppressed};
pub use token_bucket::TokenBucket;
