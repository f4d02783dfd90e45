//! Runs the user's command for `loggos lock` and `loggos serve --temporary`, so that none of its processes
//! outlives what it was given.
//!
//! | file | job |
//! |---|---|
//! | `watchdog` | the process between this one and the command, which ends the command |
//! | `schedule` | when the command's processes get SIGTERM and SIGKILL (pure) |
//! | `processes` | starts, signals and reaps the command and its descendants |
//! | `signals` | the signals that this process gets |
//!
//! A process that is killed or stopped can't end its children. So the command's parent is a watchdog, which
//! gets deadlines through a pipe, and acts by itself when one passes or the pipe closes.

mod processes;
mod schedule;
mod signals;
pub mod watchdog;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use loggos_platform::interrupt::{self, Interrupts};
use loggos_platform::process;
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use self::schedule::Stop;
pub use self::signals::Signals;
use self::signals::{CommandSignals, Counts, failure_of, signal_of};
use crate::Failure;

/// A variable of the command's environment. Without a value it is removed.
pub type Variable<'a> = (&'a str, Option<OsString>);

/// When the command's processes get SIGTERM and SIGKILL, in `millis`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadlines {
    pub terminate_at: i64,
    pub kill_at: i64,
}

impl Deadlines {
    pub(crate) fn immediate() -> Self {
        let now = now();
        Self { terminate_at: now, kill_at: now }
    }
}

/// What becomes of the children that outlast the command.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct ChildrenWait {
    /// They are ended after this time, and named on stderr.
    pub timeout: Duration,
    /// Their work is the command's, so it has not succeeded if they were ended.
    pub must_finish: bool,
}

/// A moment as a number. All processes of a machine share that clock, and it counts suspension.
pub(crate) const fn millis(moment: Moment) -> i64 {
    moment.since(Moment::new(0))
}

pub(crate) fn now() -> i64 {
    millis(clock::moment())
}

/// A line of JSON in the watchdog's pipe.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Message {
    /// Starts the command. It is the first message.
    Start { deadlines: Option<Deadlines>, children: ChildrenWait },
    /// Replaces the deadlines.
    Deadlines(Option<Deadlines>),
    /// Shortens the wait for the command's children.
    Stop(Stop),
    /// Passes the signal of this number on to the command and its descendants.
    SignalAll(i32),
    /// Passes it on to the command alone.
    SignalCommand(i32),
}

/// The watchdog, as its parent sees it.
struct Watchdog {
    process: Child,
    messages: pipe::Sender,
    /// Gets a byte when the command has exited and has left children.
    wait_begins: pipe::Receiver,
}

/// Runs `command` until it and all its descendants have exited, and passes signals on to them.
///
/// An exit code other than 0 is a [`Failure::Reported`]. Dropping the future has all processes killed.
pub async fn run(
    command: &[OsString],
    variables: &[Variable<'_>],
    children: ChildrenWait,
    mut deadlines: watch::Receiver<Option<Deadlines>>,
    signals: &mut Signals,
) -> Result<(), Failure> {
    // If the watchdog is killed, the command's processes become children of this process. A shell that has
    // replaced itself with it may have left others.
    let has_orphans = process::adopt_orphans();
    let unrelated = process::descendants();

    let mut watchdog = start_watchdog(command, variables, &signals.interrupts)
        .map_err(|error| Failure::Failed(format!("can't start the command's watchdog: {error}")))?;

    // Only now, because a handler would keep the command from inheriting what nohup ignores.
    let mut command_signals = CommandSignals::handle()?;

    let mut messages = vec![Message::Start { deadlines: *deadlines.borrow_and_update(), children }];
    let mut signals_before_wait = None;
    let status = loop {
        for message in messages {
            // This fails only if the watchdog has exited, which the next step reports.
            let _ = send(&mut watchdog.messages, message).await;
        }

        messages = tokio::select! {
            biased;
            Ok(_) = watchdog.wait_begins.read_u8(), if signals_before_wait.is_none() => {
                signals_before_wait = Some(signals.counts());
                Vec::new()
            }
            status = watchdog.process.wait() => break status?,
            Ok(()) = deadlines.changed() => vec![Message::Deadlines(*deadlines.borrow_and_update())],
            // Only where orphans can be adopted does the command stay in this process group.
            stop = signals.next() => forwarded(stop, &signals.interrupts, has_orphans),
            signal = command_signals.next() => {
                let has_reached_command = has_orphans && command_signals.is_from_terminal(signal);
                if has_reached_command { Vec::new() } else { vec![Message::SignalCommand(signal.as_raw())] }
            }
        };
    };
    signals.passed_on = signals.counts();

    let Some(code) = status.code() else {
        if has_orphans {
            processes::kill_descendants_except(&unrelated).await;
        }

        let signal = status.signal().unwrap_or_default();
        // A stop of the process group has come before the watchdog's handlers, and so before the command.
        if let Some(stop) = signals.stop_since(Counts::default())
            && signal_of(stop).as_raw() == signal
        {
            return Err(failure_of(stop));
        }
        return Err(Failure::Failed(format!("signal {signal} has ended the command's watchdog")));
    };

    // A signal during the wait has cut the children's work short, which the command's exit code can't show.
    // The watchdog can't tell either: a Ctrl-C may end the children before it hears of that.
    if let Some(stop) = signals_before_wait.and_then(|before| signals.stop_since(before)) {
        return Err(failure_of(stop));
    }
    if code == 0 { Ok(()) } else { Err(Failure::Reported(code as u8)) }
}

/// The messages for a SIGTERM or SIGINT that this process has got.
fn forwarded(stop: Stop, interrupts: &Interrupts, shares_process_group: bool) -> Vec<Message> {
    let is_interrupt = stop == Stop::Interrupt;
    let mut messages = Vec::new();

    let is_ignored = is_interrupt && interrupts.was_ignored();
    if !is_ignored {
        messages.push(Message::Stop(stop));
    }

    // Many programs skip their cleanup at a second Ctrl-C.
    let has_reached_command = is_interrupt && shares_process_group && interrupts.is_last_from_terminal();
    if !has_reached_command {
        messages.push(Message::SignalAll(signal_of(stop).as_raw()));
    }
    messages
}

fn start_watchdog(
    command: &[OsString],
    variables: &[Variable<'_>],
    interrupts: &Interrupts,
) -> io::Result<Watchdog> {
    let (message_reader, message_writer) = io::pipe()?;
    let (wait_reader, wait_writer) = io::pipe()?;
    let messages = pipe::Sender::from_owned_fd(message_writer.into())?;
    let wait_begins = pipe::Receiver::from_owned_fd(wait_reader.into())?;
    // The standard streams are the command's. Unlike a pipe's own descriptors, a duplicate is inherited.
    let inherited = [rustix::io::dup(&message_reader)?, rustix::io::dup(&wait_writer)?];

    let mut watchdog = Command::new(process::own_program()?);
    watchdog.arg0(watchdog::NAME);
    watchdog.args(inherited.iter().map(|pipe| format!("/dev/fd/{}", pipe.as_raw_fd())));
    watchdog.args(command);
    // The command inherits this through the watchdog, as if this process had no handler.
    interrupt::set_ignored(watchdog.as_std_mut(), interrupts.was_ignored());
    for (name, value) in variables {
        match value {
            Some(value) => watchdog.env(name, value),
            None => watchdog.env_remove(name),
        };
    }
    Ok(Watchdog { process: watchdog.spawn()?, messages, wait_begins })
}

async fn send(pipe: &mut pipe::Sender, message: Message) -> io::Result<()> {
    let line = serde_json::to_string(&message)? + "\n";
    pipe.write_all(line.as_bytes()).await
}
