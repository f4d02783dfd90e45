//! Serves system calls. This table is the seam between a server and the world: a call that it lacks fails the
//! seed, so no code can reach around it. Arguments and structs are those of Linux on x86-64.

#![expect(non_upper_case_globals, reason = "libc's names of the calls")]

mod descriptors;
mod files;
mod names;
mod polling;
mod sockets;
mod status;
mod system;

use std::time::Duration;

use libc::*;
use rand::rngs::SmallRng;
use rustix::io::Errno;

use super::Exit;
use super::agenda::Agenda;
use super::disk::{Disk, InodeId};
use super::hardware::Hardware;
use super::network::Network;
use super::process::{Call, Description, FIRST_DESCRIPTOR, Process, Wait};
pub use descriptors::release;

/// Why a call returns no value now.
pub enum Unfinished {
    Failed(Errno),
    /// It is attempted again when that happens, or at this time.
    Waits(Wait, Option<Duration>),
    /// Linux serves it.
    Real,
    Exits(Exit),
}

impl From<Errno> for Unfinished {
    fn from(error: Errno) -> Self {
        Self::Failed(error)
    }
}

type Outcome<T = usize> = Result<T, Unfinished>;

/// A call, and all that it may touch.
pub struct Caller<'a> {
    pub call: Call,
    /// What the thread is still waiting for, if its timeout has brought this turn.
    pub wait: Wait,
    pub hosts: usize,
    pub process: &'a mut Process,
    pub hardware: &'a mut Hardware,
    pub shared_disk: &'a mut Disk,
    pub agenda: &'a mut Agenda,
    pub network: &'a mut Network,
    pub rng: &'a mut SmallRng,
    pub printed: &'a mut Vec<String>,
}

/// Whether a crash right after this call is likely to interrupt a change of several steps.
pub const fn is_crash_point(number: i64) -> bool {
    matches!(
        number,
        SYS_rename | SYS_unlink | SYS_unlinkat | SYS_mkdir | SYS_ftruncate | SYS_fsync | SYS_fdatasync
    )
}

impl Caller<'_> {
    pub fn serve(mut self) -> Outcome {
        const HERE: u64 = AT_FDCWD as u64;
        let [a, b, c, d, e, _] = self.call.args;
        let is_library = (3..FIRST_DESCRIPTOR).contains(&(a as i32));

        match self.call.number {
            SYS_read | SYS_pread64 | SYS_fstat | SYS_newfstatat | SYS_close if is_library => {
                Err(Unfinished::Real)
            }
            SYS_clone | SYS_exit => Err(Unfinished::Real),
            SYS_exit_group => Err(Unfinished::Exits(Exit::Code(a as i32))),
            SYS_tgkill => Err(Unfinished::Exits(Exit::Signal(c as i32))),

            SYS_futex => self.futex(a, b as i32, c as u32, d),
            SYS_clock_gettime => self.read_clock(a as i32, b),
            SYS_time => self.read_seconds(a),
            SYS_clock_nanosleep => self.sleep(b as i32, c),
            SYS_getrandom => self.random_bytes(a, b as usize),
            SYS_sched_getaffinity => self.cores(c),
            SYS_prlimit64 => self.limit(b as u32, d),
            SYS_uname => self.system_name(a),
            SYS_getcwd => self.working_directory(a),
            SYS_getpid | SYS_gettid | SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid => Ok(1000),

            SYS_read => self.read(a, &[(b, c as usize)], None),
            SYS_pread64 => self.read(a, &[(b, c as usize)], Some(d)),
            SYS_readv => self.read(a, &self.process.memory.buffers(b, c), None),
            SYS_preadv2 => self.read_if_cached(a, &self.process.memory.buffers(b, c), d),
            SYS_write | SYS_sendto => self.write(a, &[(b, c as usize)], None),
            SYS_pwrite64 => self.write(a, &[(b, c as usize)], Some(d)),
            SYS_writev => self.write(a, &self.process.memory.buffers(b, c), None),
            SYS_pwritev => self.write(a, &self.process.memory.buffers(b, c), Some(d)),
            SYS_sendfile => self.send_file(a, b, c, d as usize),
            SYS_fcntl => self.control(a, b as i32),
            SYS_ioctl if b == FIONBIO => Ok(0),
            SYS_ioctl => Err(Errno::NOTTY.into()),
            SYS_close => self.close(a),

            SYS_open => self.open(&self.path(HERE, a)?, b as i32),
            SYS_openat => self.open(&self.path(a, b)?, c as i32),
            SYS_openat2 => self.open_if_cached(&self.path(a, b)?, c),
            SYS_mkdir => self.make_directory(&self.path(HERE, a)?),
            SYS_unlink => self.remove(&self.path(HERE, a)?, false),
            SYS_rmdir => self.remove(&self.path(HERE, a)?, true),
            SYS_unlinkat => self.remove(&self.path(a, b)?, c as i32 == AT_REMOVEDIR),
            SYS_rename => self.rename(&self.path(HERE, a)?, &self.path(HERE, b)?),
            SYS_linkat => self.link(&self.path(a, b)?, &self.path(c, d)?),
            SYS_access | SYS_chmod => self.exists(&self.path(HERE, a)?),
            SYS_faccessat | SYS_faccessat2 => self.exists(&self.path(a, b)?),
            SYS_readlink => self.exists(&self.path(HERE, a)?).and(Err(Errno::INVAL.into())),
            SYS_getdents64 => self.list(a, b, c as usize),
            SYS_fstat => self.status(self.inode_of(a).ok(), b),
            // With this, Rust's runtime tests whether the call exists.
            SYS_newfstatat | SYS_statx if b == 0 => Err(Errno::FAULT.into()),
            SYS_newfstatat => self.inode_at(a, b).and_then(|inode| self.status(inode, c)),
            SYS_statx => self.inode_at(a, b).and_then(|inode| self.extended_status(inode, e)),
            SYS_statfs => self.inode_at(HERE, a).and_then(|inode| self.file_system_status(inode, b)),
            SYS_fstatfs => self.file_system_status(self.inode_of(a).ok(), b),

            SYS_lseek => self.seek(a, b as isize, c as i32),
            SYS_ftruncate => self.truncate(a, b as usize),
            SYS_fallocate => self.allocate(a, b as i32, (c + d) as usize),
            SYS_fsync | SYS_fdatasync => self.sync(a),
            SYS_sync_file_range => self.write_back(a, d as u32),
            SYS_syncfs => self.sync_file_system(a),
            SYS_flock => self.lock(a, b as i32),

            SYS_socket => self.open_socket(a as i32, b as i32),
            SYS_socketpair => self.open_socket_pair(d),
            SYS_bind => self.bind(a, b),
            SYS_listen => self.listen(a),
            SYS_accept4 => self.accept(a, b, c),
            SYS_connect => self.connect(a, b),
            SYS_recvfrom => self.receive(a, b, c as usize, d as i32),
            SYS_shutdown => self.shut_down(a, b as i32),
            SYS_getsockname => self.write_address(self.network.sockets[self.socket(a)?].local, b, c),
            SYS_getpeername => self.write_address(self.network.sockets[self.socket(a)?].remote, b, c),
            SYS_setsockopt => self.set_socket_option(a, (b as i32, c as i32), d),
            SYS_getsockopt => self.socket_option(a, (b as i32, c as i32), d, e),

            SYS_epoll_create1 => Ok(self.process.add_descriptor(Description::Epoll(Default::default()))),
            SYS_timerfd_create => Ok(self.process.add_descriptor(Description::Timer(None.into()))),
            SYS_eventfd2 => Ok(self
                .process
                .add_descriptor(Description::EventCounter { value: a.into(), edges: 0.into() })),
            SYS_timerfd_settime => self.set_timer(a, b as i32, c),
            SYS_epoll_ctl => self.change_interest(a, b as i32, c, d),
            SYS_epoll_wait | SYS_epoll_pwait => self.poll(a, b, c as usize, d as i32),
            // Rust's runtime checks that the standard streams are open.
            SYS_poll if c == 0 => Ok(0),

            // These change no result.
            SYS_sched_yield | SYS_umask | SYS_fchmod => Ok(0),
            // Programs must do without these, as on an older Linux or in a sandbox.
            SYS_clone3 | SYS_rseq | SYS_getpriority | SYS_copy_file_range | SYS_sysinfo => {
                Err(Errno::NOSYS.into())
            }
            _ => self.unsupported(),
        }
    }

    fn unsupported(&self) -> ! {
        panic!("the simulation doesn't serve this system call: {:?}", self.call)
    }

    fn disk_at(&mut self, path: &str) -> &mut Disk {
        if self.shared_disk.covers(path) { self.shared_disk } else { self.hardware.mounts.resolve(path) }
    }

    fn disk_of(&mut self, inode: InodeId) -> &mut Disk {
        self.hardware.mounts.disk_of(inode).unwrap_or(self.shared_disk)
    }

    /// Reads a `timespec`.
    fn duration_at(&self, address: u64) -> Duration {
        let words = self.process.memory.words(address, 2);
        Duration::new(words[0], words[1] as u32)
    }

    /// Makes this process's polling threads look at their descriptors again.
    fn stir(&mut self) {
        self.network.stirred_hosts.insert(self.process.host);
    }
}
