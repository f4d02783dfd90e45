//! Rate limits for the servers and the agent. Time is an argument.

mod log_limiter;
mod token_bucket;

pub use log_limiter::{LineBudget, LogLimiter, Suppressed};
pub use token_bucket::TokenBucket;
