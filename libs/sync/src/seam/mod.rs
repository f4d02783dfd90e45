//! The wrappers of builds with debug assertions. Their methods mean what they mean in `parking_lot` and
//! `std`.
//!
//! A simulation runs one thread at a time. So a wrapper only has to wait until the real call would not block,
//! and can then make that call.

pub mod locks;
pub mod mpsc;
pub mod scheduled;
pub mod thread;
pub mod time;
