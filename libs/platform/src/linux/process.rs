//! Processes on Linux, mostly as `/proc` shows them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use rustix::process::{
    Resource, Rlimit, Signal, getpid, getpriority_process, getrlimit, set_child_subreaper,
    set_parent_process_death_signal, setpriority_process, setrlimit,
};

use super::cgroup;
use crate::types::Limits;

const OWN: &str = "/proc/self";
/// A background thread still gets a quarter of a processor that a request wants too.
const NICENESS: i32 = 5;
/// Since Linux 6.12, a thread that wakes preempts one with a longer time slice.
const TIME_SLICE_NS: u64 = 10_000_000;

/// Fields of a process's `stat`, counted from the one after its name.
const PARENT: usize = 1;
const USER_TIME: usize = 11;
const SYSTEM_TIME: usize = 12;
const START_TIME: usize = 19;

fn directory_of(id: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{id}"))
}

pub fn descriptor_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

pub fn raise_descriptor_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

pub fn limits() -> Limits {
    Limits {
        descriptors: getrlimit(Resource::Nofile).maximum,
        memory_bytes: cgroup::memory_limit(OWN.as_ref()),
    }
}

pub fn limits_of(id: u32, program: &str) -> Option<Limits> {
    let process = directory_of(id);
    if !fs::read_to_string(process.join("comm")).ok()?.starts_with(program) {
        return None;
    }

    Some(Limits {
        descriptors: hard_descriptor_limit(&process),
        memory_bytes: cgroup::memory_limit(&process),
    })
}

fn hard_descriptor_limit(process: &Path) -> Option<u64> {
    let limits = fs::read_to_string(process.join("limits")).ok()?;
    let soft_and_hard = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    soft_and_hard.split_whitespace().nth(1)?.parse().ok()
}

pub fn address_space_limit() -> Option<u64> {
    getrlimit(Resource::As).current
}

pub fn mapped_bytes() -> Option<u64> {
    statm_bytes(0)
}

pub fn resident_bytes() -> Option<u64> {
    statm_bytes(1)
}

fn statm_bytes(field: usize) -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_ascii_whitespace().nth(field)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "rustix has no mallopt")]
pub fn limit_malloc_arenas(arenas: usize) {
    // SAFETY: the call takes two integers, and sets a parameter of malloc under malloc's lock.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, i32::try_from(arenas).unwrap_or(i32::MAX)) };
}

#[cfg(not(target_env = "gnu"))]
pub fn limit_malloc_arenas(_arenas: usize) {}

pub fn open_descriptors() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

pub fn start_time() -> Option<SystemTime> {
    let machine = fs::read_to_string("/proc/stat").ok()?;
    let boot_seconds = machine.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    let since_boot = sum_of_times(OWN.as_ref(), &[START_TIME]).ok()?;
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(boot_seconds) + since_boot)
}

pub fn cpu_time() -> io::Result<Duration> {
    sum_of_times(OWN.as_ref(), &[USER_TIME, SYSTEM_TIME])
}

pub fn cpu_time_of(id: u32) -> io::Result<Duration> {
    sum_of_times(&directory_of(id), &[USER_TIME, SYSTEM_TIME])
}

/// Fields of a process's `stat`. A negative one is an error.
fn stat_fields(process: &Path, fields: &[usize]) -> io::Result<Vec<u64>> {
    let stat = fs::read(process.join("stat"))?;
    // The name may hold anything.
    let stat = String::from_utf8_lossy(&stat);
    let (_, after_name) = stat.rsplit_once(") ").ok_or(io::ErrorKind::InvalidData)?;

    let field = |at: &usize| after_name.split(' ').nth(*at)?.parse::<u64>().ok();
    Ok(fields.iter().map(field).collect::<Option<_>>().ok_or(io::ErrorKind::InvalidData)?)
}

/// Adds up fields of a process's `stat` that count clock ticks.
fn sum_of_times(process: &Path, fields: &[usize]) -> io::Result<Duration> {
    let ticks: u64 = stat_fields(process, fields)?.iter().sum();
    Ok(Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Niceness belongs to a thread here, and the process's id names its main thread.
#[expect(unsafe_code, reason = "rustix has no sched_setattr")]
pub fn lower_thread_priority() {
    let Ok(niceness) = getpriority_process(Some(getpid())).map(|main| main + NICENESS) else { return };
    let _ = setpriority_process(None, niceness);

    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        sched_flags: libc::SCHED_FLAG_KEEP_POLICY as u64,
        sched_nice: niceness,
        sched_priority: 0,
        sched_runtime: TIME_SLICE_NS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `size` bytes of a struct that outlives the call. It writes to it only to
    // correct a size, and every kernel knows this one.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

pub fn find_writer(is_wanted: &dyn Fn(&Path) -> bool) -> io::Result<Option<u32>> {
    let writes = |descriptor: fs::DirEntry| {
        // The link's permissions show how the file was opened.
        fs::read_link(descriptor.path()).is_ok_and(|file| is_wanted(&file))
            && descriptor.metadata().is_ok_and(|link| link.permissions().mode() & 0o200 != 0)
    };
    Ok(fs::read_dir("/proc")?.flatten().find_map(|process| {
        let id = process.file_name().to_str()?.parse().ok()?;
        fs::read_dir(process.path().join("fd")).ok()?.flatten().any(writes).then_some(id)
    }))
}

pub fn own_program() -> io::Result<PathBuf> {
    // Under an emulator or a loader, the link may start that instead, so the file's own path comes first.
    let path = std::env::current_exe()?;
    if path.exists() { Ok(path) } else { Ok(Path::new(OWN).join("exe")) }
}

pub fn adopt_orphans() -> bool {
    // A `/proc` of another PID namespace would show the ids of other processes.
    let own_id = std::process::id().to_string();
    let shows_own_ids = fs::read_link(OWN).is_ok_and(|id| id == Path::new(&own_id));
    shows_own_ids && set_child_subreaper(Some(getpid())).is_ok()
}

pub fn descendants() -> Vec<u32> {
    let mut children: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        // A process may exit at any time.
        if let Ok(id) = process.file_name().to_string_lossy().parse()
            && let Ok(parent) = stat_fields(&process.path(), &[PARENT])
        {
            children.entry(parent[0]).or_default().push(id);
        }
    }

    let mut found = Vec::new();
    let mut parents = vec![std::process::id()];
    while let Some(parent) = parents.pop() {
        let own = children.remove(&u64::from(parent)).unwrap_or_default();
        found.extend_from_slice(&own);
        parents.extend(own);
    }
    found
}

pub fn name_of(id: u32) -> Option<String> {
    let name = fs::read(directory_of(id).join("comm")).ok()?;
    Some(String::from_utf8_lossy(&name).trim_end().to_owned())
}

#[expect(unsafe_code, reason = "only the child itself can set its parent-death signal")]
pub fn kill_with_parent(command: &mut Command) {
    let set_signal = || Ok(set_parent_process_death_signal(Some(Signal::KILL))?);
    // SAFETY: between fork and exec, the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(set_signal) };
}

pub fn set_name(name: &str) {
    let _ = fs::write(Path::new(OWN).join("comm"), name);
}

pub const fn is_terminal_signal(code: i32) -> bool {
    code == libc::SI_KERNEL
}
