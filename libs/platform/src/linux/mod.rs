//! The half for Linux. The public modules of the same names document its functions.

mod cgroup;
pub mod file;
pub mod machine;
mod magic;
pub mod process;
mod routes;
pub mod socket;
pub mod watch;
