//! Tokio with another `time` module, for a crate that says `#[cfg(test)] extern crate … as tokio`. Its clock
//! is virtual within [`time::simulate`], and tokio's own elsewhere.
//!
//! Tokio's feature `test-util` can pause its clock too, but it would either be in the product, or make the
//! tests build everything above tokio a second time.

pub use tokio::*;

pub mod time;
