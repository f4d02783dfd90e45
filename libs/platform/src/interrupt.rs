//! What a process needs to pass SIGINT on to a child, and the child's death of it on to its own parent.

use std::io;
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rustix::process::Signal;

use crate::process::is_terminal_signal;

/// The SIGINTs of this process.
#[derive(Debug)]
pub struct Interrupts {
    was_ignored: bool,
    origin: Origin,
}

impl Interrupts {
    /// Installs a handler for good. Call it before any other is installed: handlers run in that order, and
    /// the first one hides that the signal was ignored.
    pub fn observe() -> io::Result<Self> {
        let was_ignored = is_ignored()?;
        Ok(Self { was_ignored, origin: Origin::of(Signal::INT)? })
    }

    /// Whether this process was started with SIGINT ignored, as a script's background commands are.
    pub const fn was_ignored(&self) -> bool {
        self.was_ignored
    }

    /// Whether the last SIGINT is known to be a Ctrl-C, which the whole process group has received.
    pub fn is_last_from_terminal(&self) -> bool {
        self.origin.is_terminal()
    }

    /// From now on, SIGINT does what it did at the start of this process.
    #[expect(unsafe_code, reason = "rustix has no sigaction")]
    pub fn restore(&self) {
        let action = if self.was_ignored { libc::SIG_IGN } else { libc::SIG_DFL };
        // SAFETY: neither action runs code of this program.
        unsafe { libc::signal(libc::SIGINT, action) };
    }
}

/// Who has last sent a signal.
#[derive(Debug)]
pub struct Origin(Arc<AtomicBool>);

impl Origin {
    /// Installs a handler for good. Call it before the one that wakes the reader: handlers run in that order.
    #[expect(unsafe_code, reason = "only a signal handler learns a signal's sender")]
    pub fn of(signal: Signal) -> io::Result<Self> {
        let is_terminal = Arc::<AtomicBool>::default();
        let shared = Arc::clone(&is_terminal);
        let note_sender =
            move |info: &libc::siginfo_t| shared.store(is_terminal_signal(info.si_code), Ordering::Release);
        // SAFETY: the handler compares an integer and stores an atomic. It neither allocates, locks nor
        // panics.
        unsafe { signal_hook_registry::register_sigaction(signal.as_raw(), note_sender) }?;

        Ok(Self(is_terminal))
    }

    /// Whether that is known to be a terminal, whose keys signal the whole process group.
    pub fn is_terminal(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Counts a signal in its handler. So the count has risen before this process can see another effect of the
/// same signal, such as a child's exit.
#[derive(Debug)]
pub struct Counter(Arc<AtomicUsize>);

impl Counter {
    /// Installs a handler for good.
    #[expect(unsafe_code, reason = "a runtime reports a signal only some time after its handler")]
    pub fn of(signal: Signal) -> io::Result<Self> {
        let count = Arc::<AtomicUsize>::default();
        let shared = Arc::clone(&count);
        let increment = move || {
            shared.fetch_add(1, Ordering::AcqRel);
        };
        // SAFETY: the handler increments an atomic. It neither allocates, locks nor panics.
        unsafe { signal_hook_registry::register(signal.as_raw(), increment) }?;

        Ok(Self(count))
    }

    pub fn get(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }
}

/// Ends this process by SIGINT. It returns in a container's first process, which the signal can't end.
#[expect(unsafe_code, reason = "rustix has no sigaction")]
pub fn die() {
    // SAFETY: both calls take only integers, and the default action runs no code of this program.
    unsafe {
        libc::signal(libc::SIGINT, libc::SIG_DFL);
        libc::raise(libc::SIGINT);
    }
}

#[expect(unsafe_code, reason = "rustix has no sigaction")]
fn is_ignored() -> io::Result<bool> {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes the present one to memory that outlives it.
    if unsafe { libc::sigaction(libc::SIGINT, std::ptr::null(), action.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: the struct has only integers and an optional function, for which zeros are valid too.
    Ok(unsafe { action.assume_init() }.sa_sigaction == libc::SIG_IGN)
}

/// Has the child of `command` start with SIGINT ignored, or else with its default action.
#[expect(unsafe_code, reason = "only the child itself can set what it ignores")]
pub fn set_ignored(command: &mut Command, is_ignored: bool) {
    let action = if is_ignored { libc::SIG_IGN } else { libc::SIG_DFL };
    let set_action = move || {
        // SAFETY: neither action runs code of this program.
        unsafe { libc::signal(libc::SIGINT, action) };
        Ok(())
    };
    // SAFETY: between fork and exec, the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(set_action) };
}
