//! The parent of a user's command. It exits with the command's code, once all descendants have exited too.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use loggos_platform::interrupt::Interrupts;
use loggos_platform::process;
use loggos_runtime::{exit, telemetry};
use rustix::process::{Signal, setpgid};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use super::processes::{EXIT_POLL, Processes};
use super::schedule::{Due, Schedule};
use super::signals::CommandSignals;
use super::{ChildrenWait, Deadlines, Message, now};
use crate::Failure;

/// The program name under which the binary is a watchdog. The paths of two pipes and the command follow it.
pub const NAME: &str = "loggos-watchdog";
/// The name that `killall` and `pkill` compare. Without "loggos" in it, the watchdog outlasts a SIGKILL of
/// all processes of that name, and ends the command's children.
const PROCESS_NAME: &str = "job-watchdog";

/// The exit code if a deadline has ended the command, or if children were ended that had to finish.
const CUT_SHORT: u8 = 125;
/// The exit codes of shells for a command that can't be started.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Timers stand still while the machine is suspended, so the clock is read at least this often.
const CLOCK_POLL_MS: i64 = 250;

type Messages = Lines<BufReader<pipe::Receiver>>;

/// Runs the watchdog, with the arguments after the program name.
pub fn run(arguments: &[OsString]) -> ExitCode {
    process::set_name(PROCESS_NAME);
    exit::run(&mut Builder::new_current_thread(), async {
        Err(Failure::Reported(run_command(arguments).await?))
    })
}

async fn run_command(arguments: &[OsString]) -> Result<u8, Failure> {
    let [message_pipe, wait_pipe, program, arguments @ ..] = arguments else {
        return Err(Failure::Usage(format!("{NAME} is started only by loggos itself")));
    };
    let mut messages = BufReader::new(pipe::Receiver::from_file(File::open(message_pipe)?)?).lines();
    let wait_pipe = File::options().write(true).open(wait_pipe)?;

    let mut exits = signal(SignalKind::child())?;

    let Some(Message::Start { deadlines, children }) = next(&mut messages).await else {
        return Ok(CUT_SHORT);
    };
    let children_timeout_ms = children.timeout.as_millis().try_into().unwrap_or(i64::MAX);
    let mut schedule = Schedule::new(deadlines, children_timeout_ms);
    schedule.check_deadline(now());
    if schedule.is_lost() {
        telemetry::complain("the lock was lost before the command could start");
        return Ok(CUT_SHORT);
    }

    // A terminal or a service manager signals all processes at once, and this one must outlast the command,
    // which may run for a while before this process does again. A handler stays for good.
    let interrupts = Interrupts::observe()?;
    let _ = signal(SignalKind::terminate());

    let processes = match Processes::start(program, arguments, interrupts.was_ignored()) {
        Ok(processes) => processes,
        Err(error) => {
            telemetry::complain(&format!("can't run {}: {error}", program.display()));
            return Ok(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE });
        }
    };
    // What stops or kills the caller's process group must not reach this process. The command has inherited
    // that group already.
    let _ = setpgid(None, None);
    // Set earlier, these handlers would keep the command from inheriting what nohup ignores.
    let _ = CommandSignals::handle();

    let mut job = Job { processes, schedule, wait_pipe: Some(wait_pipe), ended_children: None };
    let mut has_parent = true;
    while job.enforce() {
        tokio::select! {
            biased;
            message = next(&mut messages), if has_parent => match message {
                Some(message) => job.follow(message),
                None => {
                    has_parent = false;
                    job.schedule.deadlines = Some(Deadlines::immediate());
                }
            },
            _ = exits.recv() => {}
            () = tokio::time::sleep(job.pause(now())) => {}
        }
    }

    // Only now, because a write to stderr may block, and must not delay a signal.
    if has_parent {
        job.report();
    }
    Ok(job.exit_code(children))
}

/// `None` once the parent has exited.
async fn next(messages: &mut Messages) -> Option<Message> {
    let line = messages.next_line().await.ok()??;
    serde_json::from_str(&line).ok()
}

/// A command that has started.
struct Job {
    processes: Processes,
    schedule: Schedule,
    /// Tells the parent when the wait for the children begins. `None` from then on.
    wait_pipe: Option<File>,
    /// The names of the processes that got SIGTERM after the command had exited.
    ended_children: Option<String>,
}

impl Job {
    fn follow(&mut self, message: Message) {
        match message {
            Message::Start { deadlines, .. } | Message::Deadlines(deadlines) => {
                self.schedule.deadlines = deadlines;
            }
            Message::Stop(stop) => self.schedule.note_stop(now(), stop),
            Message::SignalAll(number) => {
                if let Some(signal) = Signal::from_named_raw(number) {
                    self.processes.signal(signal);
                }
            }
            Message::SignalCommand(number) => {
                if let Some(signal) = Signal::from_named_raw(number) {
                    self.processes.signal_command(signal);
                }
            }
        }
    }

    /// Sends the signals that are due, and returns whether any process is left.
    fn enforce(&mut self) -> bool {
        let now = now();
        // Before the reaping: after a pause of the machine, a process may have finished without the lock.
        self.schedule.check_deadline(now);
        if !self.processes.reap() {
            return false;
        }

        if let Some(exit) = self.processes.exit
            && let Some(mut wait_pipe) = self.wait_pipe.take()
        {
            self.schedule.note_exit(now, exit.was_killed);
            // This fails only if the parent has exited, which the other pipe reports.
            let _ = wait_pipe.write_all(b"\n");
        }

        loop {
            match self.schedule.take_due(now) {
                Due::Nothing => return true,
                Due::Terminate => {
                    if self.processes.exit.is_some() {
                        self.ended_children = Some(self.processes.names());
                    }
                    self.processes.signal(Signal::TERM);
                }
                Due::Kill => {
                    self.processes.signal(Signal::KILL);
                    return true;
                }
            }
        }
    }

    /// How long nothing is due, unless a message arrives or a child exits.
    fn pause(&self, now: i64) -> Duration {
        if self.schedule.is_ending() {
            return EXIT_POLL;
        }

        let Some(deadlines) = self.schedule.deadlines else { return Duration::MAX };
        Duration::from_millis((deadlines.terminate_at - now).clamp(0, CLOCK_POLL_MS).unsigned_abs())
    }

    /// Says which processes were ended, and why.
    fn report(&self) {
        const LOST: &str = "the lock was lost, or its lease was not renewed in time";

        let message = match (&self.ended_children, self.schedule.is_lost()) {
            (None, false) => return,
            (None, true) => format!("{LOST}; the command was ended"),
            (Some(names), true) => format!("{LOST}; the command's children were ended: {names}"),
            (Some(names), false) => {
                format!(
                    "the command has exited, and its children were ended before they had finished: {names}"
                )
            }
        };
        telemetry::complain(&message);
    }

    fn exit_code(&self, children: ChildrenWait) -> u8 {
        if self.schedule.is_lost() {
            return CUT_SHORT;
        }

        let code = self.processes.exit.expect("the command is reaped before no process is left").code;
        if code == 0 && children.must_finish && self.ended_children.is_some() { CUT_SHORT } else { code }
    }
}
