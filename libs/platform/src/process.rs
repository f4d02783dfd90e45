//! Limits, usage, priorities and children of processes. A function without an `id` is about this process.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

pub use crate::types::Limits;

in_both_halves! { process:
    /// How many files and connections may be open; `None` without a limit.
    pub fn descriptor_limit() -> Option<u64>;

    /// Raises [`descriptor_limit`] as far as the system allows.
    pub fn raise_descriptor_limit() -> io::Result<()>;

    /// The limits of this process.
    pub fn limits() -> Limits;

    /// The limits of a process, if it can be inspected and its program's name begins with `program`.
    pub fn limits_of(id: u32, program: &str) -> Option<Limits>;

    /// The limit of the address space in bytes, where the system enforces one.
    pub fn address_space_limit() -> Option<u64>;

    /// The bytes that count towards [`address_space_limit`].
    pub fn mapped_bytes() -> Option<u64>;

    /// Limits the arenas of glibc's malloc. Call it before the first thread starts.
    pub fn limit_malloc_arenas(arenas: usize);

    /// The bytes of memory that are in RAM.
    pub fn resident_bytes() -> Option<u64>;

    /// How many files and connections are open.
    pub fn open_descriptors() -> Option<u64>;

    /// When this process began.
    pub fn start_time() -> Option<SystemTime>;

    /// The user and system time of this process.
    pub fn cpu_time() -> io::Result<Duration>;

    /// The user and system time of a process of this user.
    pub fn cpu_time_of(id: u32) -> io::Result<Duration>;

    /// Makes the calling thread, and no other, a background thread for good. A second call changes nothing.
    /// If the kernel refuses, the other threads only wait longer.
    pub fn lower_thread_priority();

    /// The id of a process that has a file open for writing whose canonical path `is_wanted`. Only processes
    /// that this user can inspect are found. An error means that none could be inspected.
    pub fn find_writer(is_wanted: &dyn Fn(&Path) -> bool) -> io::Result<Option<u32>>;

    /// A path that starts this program again. On Linux it works even after an upgrade has replaced the file.
    pub fn own_program() -> io::Result<PathBuf>;

    /// Makes this process the parent of each descendant whose own parent exits, so that none can leave
    /// [`descendants`]. Returns whether the system can do that.
    pub fn adopt_orphans() -> bool;

    /// The ids of all children, their children and so on, each after its parent; none where the system can't
    /// [`adopt_orphans`].
    pub fn descendants() -> Vec<u32>;

    /// The first 15 bytes of a process's name, where the system shows it.
    pub fn name_of(id: u32) -> Option<String>;

    /// Has the child of `command` killed when the thread that spawns it ends, where the system can do that.
    pub fn kill_with_parent(command: &mut Command);

    /// Sets the name by which `killall` and `pkill` find this process, where the system can do that. It keeps
    /// 15 bytes.
    pub fn set_name(name: &str);

    /// Whether a SIGINT with this `si_code` is known to come from a terminal. A signal handler may call it.
    pub fn is_terminal_signal(code: i32) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_a_start_memory_descriptors_and_a_growing_cpu_time() {
        assert!(start_time().unwrap() > SystemTime::UNIX_EPOCH);
        assert!(resident_bytes().unwrap() > 64 << 10);
        assert!((3..=descriptor_limit().unwrap()).contains(&open_descriptors().unwrap()));

        let before = cpu_time().unwrap();
        assert!(cpu_time_of(std::process::id()).unwrap() >= before);
    }

    #[test]
    fn a_child_is_a_descendant_where_those_are_known() {
        let mut command = Command::new("sleep");
        kill_with_parent(command.arg("60"));
        let mut child = command.spawn().unwrap();

        let is_found = descendants().contains(&child.id());
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(is_found, crate::IS_LINUX);
        assert!(!descendants().contains(&child.id()));
    }

    #[test]
    fn a_writer_is_found_or_the_search_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().canonicalize().unwrap();

        let found = find_writer(&|open| open == path).map_err(|error| error.kind());
        let expected = if crate::IS_LINUX { Ok(true) } else { Err(io::ErrorKind::Unsupported) };
        assert_eq!(found.map(|writer| writer.is_some()), expected);
    }
}
