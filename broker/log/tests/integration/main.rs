//! Logs on the simulated disk.

mod log_crash;
mod log_moves;
mod log_restart;
mod log_times;
