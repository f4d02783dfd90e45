//! Runs a program under `ptrace`, so that each of its threads stops before a system call.
//!
//! A program could also learn the time by `rdtsc`, and get random addresses. Both are closed here, so that
//! its course depends only on what the simulation gives it.

#![expect(unsafe_code, reason = "rustix has no ptrace, and nix would change libc's features for all crates")]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use libc::{c_long, pid_t, sock_filter, user_regs_struct};

/// Linux serves these without a stop. They concern only the caller's own memory and signal handlers.
const PRIVATE_CALLS: [c_long; 15] = [
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_brk,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_set_robust_list,
    libc::SYS_set_tid_address,
    libc::SYS_arch_prctl,
    libc::SYS_prctl,
    libc::SYS_execve,
];

/// These tune or advise, and change no result. They return 0 without a stop, and Linux never sees them.
const IGNORED_CALLS: [c_long; 1] = [libc::SYS_fadvise64];

const RDTSC: [u8; 2] = [0x0f, 0x31];

/// Why a thread has stopped.
pub enum Stop {
    Call {
        number: c_long,
        args: [u64; 6],
    },
    /// It has started this thread, which waits for its first turn.
    Cloned(Tracee),
    Exited,
    Signal(i32),
}

/// One thread, which is stopped except during [`Tracee::resume`].
pub struct Tracee {
    pub id: pid_t,
    registers: user_regs_struct,
}

/// The memory of a stopped program.
pub struct Memory(File);

/// Keeps the calling thread and its programs on one core. Only one of them runs at a time, and waking another
/// core would cost more than most calls.
pub fn stay_on_this_core() -> impl Drop {
    struct Restore(libc::cpu_set_t);

    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: the set has the given size.
            unsafe { libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const self.0) };
        }
    }

    // SAFETY: zeros are an empty set, and both sets have the given size.
    unsafe {
        let mut before: libc::cpu_set_t = std::mem::zeroed();
        let mut only = before;
        libc::sched_getaffinity(0, size_of_val(&before), &raw mut before);
        libc::CPU_SET(libc::sched_getcpu() as usize, &mut only);
        libc::sched_setaffinity(0, size_of_val(&only), &raw const only);
        Restore(before)
    }
}

/// Starts a program, and returns it stopped before its first instruction.
pub fn spawn(mut command: Command) -> (Tracee, Memory) {
    // A child whose exec fails is already traced, and stops while it reports that, so
    // `Command::spawn` would wait forever.
    let program = command.get_program();
    let is_executable = rustix::fs::access(program, rustix::fs::Access::EXEC_OK);
    is_executable.unwrap_or_else(|error| panic!("can't run {}: {error}", program.display()));

    let filter = seccomp_filter();
    command.stdin(File::open("/dev/zero").unwrap()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: `submit` only makes system calls; it neither allocates nor locks.
    unsafe { command.pre_exec(move || submit(&filter)) };

    #[expect(clippy::zombie_processes, reason = "`Tracee::reap` waits for it")]
    let child = command.spawn().unwrap_or_else(|error| panic!("can't trace {command:?}: {error}"));
    let main = Tracee::await_first_stop(child.id() as pid_t);
    let options = libc::PTRACE_O_TRACESECCOMP | libc::PTRACE_O_TRACECLONE | libc::PTRACE_O_EXITKILL;
    // SAFETY: this request takes a number.
    check(unsafe { libc::ptrace(libc::PTRACE_SETOPTIONS, main.id, 0_usize, options as usize) });

    let memory =
        Memory(File::options().read(true).write(true).open(format!("/proc/{}/mem", main.id)).unwrap());
    (main, memory)
}

/// Stops at every call but the [`PRIVATE_CALLS`] and the [`IGNORED_CALLS`].
fn seccomp_filter() -> Vec<sock_filter> {
    let instruction = |code: u32, skip: u8, k: u32| sock_filter { code: code as u16, jt: 0, jf: skip, k };
    let private = PRIVATE_CALLS.map(|number| (number, libc::SECCOMP_RET_ALLOW));
    let ignored = IGNORED_CALLS.map(|number| (number, libc::SECCOMP_RET_ERRNO));

    let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for (number, action) in private.into_iter().chain(ignored) {
        filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, 1, number as u32));
        filter.push(instruction(libc::BPF_RET, 0, action));
    }
    filter.push(instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_TRACE));
    filter
}

/// Puts the calling process, between its fork and its exec, under its parent's control.
fn submit(filter: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };

    // SAFETY: the only pointer is to `program`, which outlives the call that copies it.
    let results = unsafe {
        [
            libc::personality(libc::ADDR_NO_RANDOMIZE as u64),
            libc::ptrace(libc::PTRACE_TRACEME, 0, 0_usize, 0_usize) as i32,
            libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV as usize),
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize),
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program),
        ]
    };
    if results.contains(&-1) { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[track_caller]
fn check(result: c_long) {
    assert!(result >= 0, "{}", io::Error::last_os_error());
}

impl Tracee {
    fn await_first_stop(id: pid_t) -> Self {
        // SAFETY: the struct has only integers.
        let tracee = Self { id, registers: unsafe { std::mem::zeroed() } };
        assert!(libc::WIFSTOPPED(tracee.wait()));
        tracee
    }

    fn wait(&self) -> i32 {
        let mut status = 0;
        // SAFETY: the pointer is to a local integer.
        check(unsafe { libc::waitpid(self.id, &raw mut status, libc::__WALL) }.into());
        status
    }

    fn load_registers(&mut self) {
        // SAFETY: this request writes one `user_regs_struct`.
        check(unsafe { libc::ptrace(libc::PTRACE_GETREGS, self.id, 0_usize, &raw mut self.registers) });
    }

    fn store_registers(&self) {
        // SAFETY: this request reads one `user_regs_struct`.
        check(unsafe { libc::ptrace(libc::PTRACE_SETREGS, self.id, 0_usize, &raw const self.registers) });
    }

    /// Makes the pending call return `result`, without Linux seeing it.
    pub fn return_from_call(&mut self, result: i64) {
        self.registers.orig_rax = u64::MAX;
        self.registers.rax = result as u64;
        self.store_registers();
    }

    /// Runs the thread until its next stop. `ticks` gives the values of the time stamp counter.
    pub fn resume(&mut self, memory: &Memory, ticks: impl Fn() -> u64) -> Stop {
        let mut signal = 0;
        loop {
            // SAFETY: this request takes a number.
            check(unsafe { libc::ptrace(libc::PTRACE_CONT, self.id, 0_usize, signal as usize) });
            let status = self.wait();
            if libc::WIFEXITED(status) {
                return Stop::Exited;
            }
            if libc::WIFSIGNALED(status) {
                return Stop::Signal(libc::WTERMSIG(status));
            }

            self.load_registers();
            let user_regs_struct { orig_rax, rdi, rsi, rdx, r10, r8, r9, rip, .. } = self.registers;
            signal = match (status >> 16, libc::WSTOPSIG(status)) {
                (libc::PTRACE_EVENT_SECCOMP, _) => {
                    return Stop::Call { number: orig_rax as c_long, args: [rdi, rsi, rdx, r10, r8, r9] };
                }
                (libc::PTRACE_EVENT_CLONE, _) => return Stop::Cloned(self.new_thread()),
                (_, libc::SIGSEGV) if memory.read(rip, RDTSC.len()) == RDTSC => {
                    self.complete_rdtsc(ticks());
                    0
                }
                (_, libc::SIGTERM) => libc::SIGTERM,
                // The terminal sends these to all of its processes.
                (_, libc::SIGWINCH | libc::SIGCONT | libc::SIGTSTP | libc::SIGSTOP) => 0,
                (_, fatal) => return Stop::Signal(fatal),
            };
        }
    }

    fn new_thread(&self) -> Self {
        let mut id = 0_u64;
        // SAFETY: this request writes one `unsigned long`.
        check(unsafe { libc::ptrace(libc::PTRACE_GETEVENTMSG, self.id, 0_usize, &raw mut id) });
        Self::await_first_stop(id as pid_t)
    }

    fn complete_rdtsc(&mut self, ticks: u64) {
        self.registers.rax = ticks & u64::from(u32::MAX);
        self.registers.rdx = ticks >> 32;
        self.registers.rip += RDTSC.len() as u64;
        self.store_registers();
    }

    /// Sends a signal to this very thread. Its id can't have been reused, because only we can reap it.
    pub fn signal(&self, signal: i32) {
        // SAFETY: the call takes only numbers.
        unsafe { libc::syscall(libc::SYS_tkill, self.id, signal) };
    }

    /// Waits for the end of a killed thread. A program's first thread ends last.
    pub fn reap(&self) {
        // SAFETY: the status may be null.
        unsafe { libc::waitpid(self.id, std::ptr::null_mut(), libc::__WALL) };
    }

    pub fn name(&self) -> String {
        fs::read_to_string(format!("/proc/{}/comm", self.id)).unwrap_or_default().trim().to_owned()
    }
}

impl Memory {
    pub fn read(&self, address: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.0.read_exact_at(&mut bytes, address).unwrap();
        bytes
    }

    pub fn u32(&self, address: u64) -> u32 {
        u32::from_ne_bytes(self.read(address, 4).try_into().unwrap())
    }

    pub fn u64(&self, address: u64) -> u64 {
        u64::from_ne_bytes(self.read(address, 8).try_into().unwrap())
    }

    /// Reads a C string.
    pub fn text(&self, address: u64) -> String {
        let mut bytes = [0; 512];
        let len = self.0.read_at(&mut bytes, address).unwrap();
        std::ffi::CStr::from_bytes_until_nul(&bytes[..len]).unwrap().to_string_lossy().into_owned()
    }

    /// Reads an array of `iovec`: the address and length of each buffer.
    pub fn buffers(&self, address: u64, count: u64) -> Vec<(u64, usize)> {
        let words = self.words(address, 2 * count as usize);
        words.chunks(2).map(|buffer| (buffer[0], buffer[1] as usize)).collect()
    }

    /// Reads a C struct or an array as 64-bit words.
    pub fn words(&self, address: u64, count: usize) -> Vec<u64> {
        let bytes = self.read(address, count * size_of::<u64>());
        bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect()
    }

    pub fn write(&self, address: u64, bytes: &[u8]) {
        self.0.write_all_at(bytes, address).unwrap();
    }

    /// Writes a C struct that is given as 64-bit words.
    pub fn write_words(&self, address: u64, words: &[u64]) {
        let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_ne_bytes()).collect();
        self.write(address, &bytes);
    }
}
