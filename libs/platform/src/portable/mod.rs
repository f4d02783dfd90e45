//! The half for macOS. The public modules of the same names document its functions.
//!
//! All but `native` also runs on Linux, where `make portable` tests it. `native` has the calls that only
//! macOS has. On Linux their equivalents stand in, so that both systems answer the same questions.

pub mod file;
pub mod machine;
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(target_os = "linux", path = "stand_in.rs")]
mod native;
pub mod process;
pub mod socket;
pub mod watch;
