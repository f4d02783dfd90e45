//! A command with all its descendants.
//!
//! Where this process can adopt orphans, they are found by their parents, even in other sessions. The command
//! then stays in the caller's process group, and so can use the terminal. Elsewhere it leads a new process
//! group, and a descendant that leaves that group is not found.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use loggos_platform::{interrupt, process};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, kill_process_group, test_kill_process_group, wait, waitpid,
};

use super::signals::code_of_signal;

/// How often processes that were told to exit are looked for.
pub(super) const EXIT_POLL: Duration = Duration::from_millis(25);
/// Processes are named up to this number; the rest are counted.
const NAMED_MAX: usize = 10;

/// The processes of a command. Their owner must have no other children.
pub(super) struct Processes {
    command: Pid,
    is_process_group: bool,
    /// The end of the command itself, once it is reaped.
    pub exit: Option<Exit>,
}

#[derive(Clone, Copy)]
pub(super) struct Exit {
    /// The exit code, as a shell reports it.
    pub code: u8,
    pub was_killed: bool,
}

impl Processes {
    pub fn start(program: &OsStr, arguments: &[OsString], ignores_sigint: bool) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments);
        interrupt::set_ignored(&mut command, ignores_sigint);
        process::kill_with_parent(&mut command);

        let is_process_group = !process::adopt_orphans();
        if is_process_group {
            command.process_group(0);
        }

        let child = command.spawn()?;
        Ok(Self { command: Pid::from_child(&child), is_process_group, exit: None })
    }

    /// Signals parents before their children, so that a script doesn't go on to its next step. A process may
    /// have exited, or belong to another user; [`reap`](Self::reap) shows whether any is left.
    pub fn signal(&self, signal: Signal) {
        if self.is_process_group {
            let _ = kill_process_group(self.command, signal);
            return;
        }

        for descendant in process::descendants().into_iter().filter_map(pid) {
            let _ = kill_process(descendant, signal);
        }
    }

    /// Signals the command alone, unless it is reaped: its id may then be another process's.
    pub fn signal_command(&self, signal: Signal) {
        if self.exit.is_none() {
            let _ = kill_process(self.command, signal);
        }
    }

    /// The processes that are left, in words for the user.
    pub fn names(&self) -> String {
        if self.is_process_group {
            return format!("process group {}", self.command.as_raw_pid());
        }

        let left = process::descendants();
        let name = |id: &u32| format!("{} (pid {id})", process::name_of(*id).unwrap_or_default());
        let named = Vec::from_iter(left.iter().take(NAMED_MAX).map(name)).join(", ");
        match left.len().saturating_sub(NAMED_MAX) {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }

    /// Reaps the processes that have exited, and returns whether any is left.
    pub fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((child, status))) if child == self.command && self.exit.is_none() => {
                    let own_code = status.exit_status().map(|code| code as u8);
                    let code = own_code.or(status.terminating_signal().map(code_of_signal));
                    self.exit = code.map(|code| Exit { code, was_killed: own_code.is_none() });
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return true,
                // A process that adopts orphans and has no child has no descendant either.
                Err(_) => return self.is_process_group && test_kill_process_group(self.command).is_ok(),
            }
        }
    }
}

/// Kills and reaps the descendants of this process, which must adopt orphans.
pub(super) async fn kill_descendants_except(unrelated: &[u32]) {
    loop {
        let mut left = process::descendants();
        left.retain(|id| !unrelated.contains(id));
        if left.is_empty() {
            return;
        }

        for descendant in left.into_iter().filter_map(pid) {
            let _ = kill_process(descendant, Signal::KILL);
            let _ = waitpid(Some(descendant), WaitOptions::NOHANG);
        }
        tokio::time::sleep(EXIT_POLL).await;
    }
}

fn pid(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}
