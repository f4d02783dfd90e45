//! The calls that only macOS has. They follow Apple's manual pages, and no Mac has run them yet.

#![expect(unsafe_code, reason = "rustix lacks these calls")]

use std::ffi::{CStr, c_int};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::types::Volatile;

/// The `libc` crate lacks it. Its unit is seconds.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;
/// `OPEN_MAX`, which every macOS allows.
const DESCRIPTORS_ALLOWED: u64 = 10_240;

fn checked(result: c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// `fsync` leaves the bytes in the drive's cache, and `F_BARRIERFSYNC` only orders them. A file system
/// without `F_FULLFSYNC` gives an error, since nothing weaker may acknowledge a record.
pub fn flush_all(file: &File) -> io::Result<()> {
    Ok(rustix::io::retry_on_intr(|| rustix::fs::fcntl_fullfsync(file))?)
}

pub fn volatile_kind(path: &Path) -> io::Result<Option<Volatile>> {
    let name = rustix::fs::statfs(path)?.f_fstypename.map(i8::cast_unsigned);
    Ok(name.starts_with(b"tmpfs\0").then_some(Volatile::Tmpfs))
}

/// Reads a value of the kernel into `buffer`, and returns the bytes that it has filled.
fn sysctl<'a>(name: &CStr, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut len = buffer.len();
    let out = buffer.as_mut_ptr().cast();
    // SAFETY: the name ends with a NUL, the kernel writes at most `len` bytes, and no new value is given.
    checked(unsafe { libc::sysctlbyname(name.as_ptr(), out, &raw mut len, std::ptr::null_mut(), 0) }).ok()?;
    buffer.get(..len)
}

pub fn boot_id() -> Option<String> {
    let mut buffer = [0; 64];
    let id = CStr::from_bytes_until_nul(sysctl(c"kern.bootsessionuuid", &mut buffer)?).ok()?;
    // An empty id would be the same after each boot.
    if id.is_empty() { None } else { Some(id.to_string_lossy().into_owned()) }
}

/// The most descriptors of a process, whatever `getrlimit` says.
pub fn descriptor_cap() -> u64 {
    let mut buffer = [0; 4];
    let bytes = sysctl(c"kern.maxfilesperproc", &mut buffer).and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(DESCRIPTORS_ALLOWED, |bytes| u32::from_ne_bytes(bytes).into())
}

fn task_info(id: u32) -> io::Result<libc::proc_taskallinfo> {
    let id = c_int::try_from(id).map_err(|_| io::ErrorKind::InvalidInput)?;
    let size = size_of::<libc::proc_taskallinfo>() as c_int;
    // SAFETY: the struct has only integers, so any bytes are valid. The kernel writes at most `size` bytes.
    let (written, info) = unsafe {
        let mut info: libc::proc_taskallinfo = std::mem::zeroed();
        (libc::proc_pidinfo(id, libc::PROC_PIDTASKALLINFO, 0, (&raw mut info).cast(), size), info)
    };
    if written == size { Ok(info) } else { Err(io::Error::last_os_error()) }
}

pub fn resident_bytes() -> Option<u64> {
    Some(task_info(std::process::id()).ok()?.ptinfo.pti_resident_size)
}

pub fn start_time() -> Option<SystemTime> {
    let info = task_info(std::process::id()).ok()?.pbsd;
    let since_1970 = Duration::from_secs(info.pbi_start_tvsec) + Duration::from_micros(info.pbi_start_tvusec);
    SystemTime::UNIX_EPOCH.checked_add(since_1970)
}

/// The kernel counts in ticks of Mach's clock, which are nanoseconds only on Intel's processors.
#[expect(deprecated, reason = "`libc` refers to another crate for this one call")]
pub fn cpu_time_of(id: u32) -> io::Result<Duration> {
    let info = task_info(id)?.ptinfo;
    let ticks = u128::from(info.pti_total_user) + u128::from(info.pti_total_system);

    let mut tick = libc::mach_timebase_info { numer: 0, denom: 0 };
    // SAFETY: the call writes two integers to a struct that outlives it. A failure leaves the zeros.
    unsafe { libc::mach_timebase_info(&raw mut tick) };

    let nanos = (ticks * u128::from(tick.numer)).checked_div(tick.denom.into());
    Ok(Duration::from_nanos_u128(nanos.ok_or(io::ErrorKind::InvalidData)?))
}

/// `setpriority` would lower the whole process, and further with each call.
pub fn lower_thread_priority() {
    // SAFETY: the call takes two integers, and changes only how this thread is scheduled.
    unsafe { libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0) };
}

pub fn round_trip(socket: BorrowedFd<'_>) -> Option<Duration> {
    let mut len = size_of::<libc::tcp_connection_info>() as libc::socklen_t;
    let option = libc::TCP_CONNECTION_INFO;
    // SAFETY: the struct has only integers, so any bytes are valid. The kernel writes at most `len` bytes to
    // it, and the descriptor is open for as long as it is borrowed.
    let (result, info) = unsafe {
        let mut info: libc::tcp_connection_info = std::mem::zeroed();
        let out = (&raw mut info).cast();
        (libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, option, out, &raw mut len), info)
    };
    (result == 0 && info.tcpi_srtt > 0).then(|| Duration::from_millis(info.tcpi_srtt.into()))
}

pub fn set_retransmission_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    let seconds =
        c_int::try_from(timeout.as_millis().div_ceil(1000)).map_err(|_| io::ErrorKind::InvalidInput)?;
    let value = (&raw const seconds).cast();
    let len = size_of::<c_int>() as libc::socklen_t;
    // SAFETY: the kernel reads `len` bytes of an integer that outlives the call.
    checked(unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value, len)
    })
}
