//! Processes without `/proc` and control groups.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::native::descriptor_cap;
pub use super::native::{cpu_time_of, lower_thread_priority, resident_bytes, start_time};
use crate::types::Limits;

/// The lower of a limit and the kernel's cap. On macOS the hard limit is usually infinite.
fn capped(limit: Option<u64>) -> Option<u64> {
    Some(limit.unwrap_or(u64::MAX).min(descriptor_cap()))
}

pub fn descriptor_limit() -> Option<u64> {
    capped(getrlimit(Resource::Nofile).current)
}

pub fn raise_descriptor_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: capped(maximum), maximum })?)
}

pub fn limits() -> Limits {
    Limits { descriptors: capped(getrlimit(Resource::Nofile).maximum), memory_bytes: None }
}

pub const fn limits_of(_id: u32, _program: &str) -> Option<Limits> {
    None
}

pub const fn address_space_limit() -> Option<u64> {
    None
}

pub const fn mapped_bytes() -> Option<u64> {
    None
}

pub const fn limit_malloc_arenas(_arenas: usize) {}

pub fn open_descriptors() -> Option<u64> {
    Some(fs::read_dir("/dev/fd").ok()?.count() as u64)
}

pub fn cpu_time() -> io::Result<Duration> {
    cpu_time_of(std::process::id())
}

pub fn find_writer(_is_wanted: &dyn Fn(&Path) -> bool) -> io::Result<Option<u32>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux shows the open files of other processes"))
}

pub fn own_program() -> io::Result<PathBuf> {
    std::env::current_exe()
}

pub const fn adopt_orphans() -> bool {
    false
}

pub const fn descendants() -> Vec<u32> {
    Vec::new()
}

pub const fn name_of(_id: u32) -> Option<String> {
    None
}

pub const fn kill_with_parent(_command: &mut Command) {}

pub const fn set_name(_name: &str) {}

pub const fn is_terminal_signal(_code: i32) -> bool {
    false
}
