//! The signals of a process that runs a user's command.

use std::io;
use std::task::Poll;

use loggos_platform::interrupt::{self, Counter, Interrupts, Origin};
use loggos_runtime::signals::Shutdown;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use super::schedule::Stop;
use crate::Failure;

/// The signals whose meaning a program chooses, such as a reload. Its children would die of them.
const FOR_THE_COMMAND: [Signal; 4] = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

const INTERRUPTED: u8 = code_of_signal(Signal::INT.as_raw());

/// SIGTERM and SIGINT, received from the moment that this is created.
pub struct Signals {
    shutdown: Shutdown,
    pub(super) interrupts: Interrupts,
    sigints: Counter,
    sigterms: Counter,
    /// Those that have arrived until the command's end. It has decided on their effect.
    pub(super) passed_on: Counts,
}

/// How many of both had arrived at some moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    sigints: usize,
    sigterms: usize,
}

impl Signals {
    /// Installs the handlers, which must be the first of this process.
    pub fn handle() -> io::Result<Self> {
        let interrupts = Interrupts::observe()?;
        let sigints = Counter::of(Signal::INT)?;
        let sigterms = Counter::of(Signal::TERM)?;
        Ok(Self {
            shutdown: Shutdown::handle()?,
            interrupts,
            sigints,
            sigterms,
            passed_on: Counts::default(),
        })
    }

    /// Waits for a signal before the command has started, and returns the outcome of that.
    pub async fn interruption(&mut self) -> Failure {
        failure_of(self.next().await)
    }

    /// Ends this process by SIGINT if that signal has caused the outcome, or has come too late for the
    /// command. Call it after all cleanup.
    ///
    /// A shell stops its script only if the child has died of SIGINT. It takes any exit code, even 130, to
    /// mean that the child has handled the Ctrl-C.
    pub fn die_if_interrupted(&self, outcome: &Result<(), Failure>) {
        // A later Ctrl-C then ends this process by itself.
        self.interrupts.restore();

        let since = match outcome {
            Err(Failure::Reported(INTERRUPTED)) => Counts::default(),
            Ok(()) | Err(Failure::Reported(_)) => self.passed_on,
            // Its message is still to be printed.
            Err(_) => return,
        };
        if self.stop_since(since) == Some(Stop::Interrupt) {
            interrupt::die();
        }
    }

    pub(super) async fn next(&mut self) -> Stop {
        if self.shutdown.signal().await == "SIGINT" { Stop::Interrupt } else { Stop::Terminate }
    }

    pub(super) fn counts(&self) -> Counts {
        Counts { sigints: self.sigints.get(), sigterms: self.sigterms.get() }
    }

    /// The stop that has been requested since then, even if [`next`](Self::next) hasn't returned it yet.
    pub(super) fn stop_since(&self, before: Counts) -> Option<Stop> {
        let now = self.counts();
        if now.sigints > before.sigints && !self.interrupts.was_ignored() {
            Some(Stop::Interrupt)
        } else if now.sigterms > before.sigterms {
            Some(Stop::Terminate)
        } else {
            None
        }
    }
}

/// Receives the signals of [`FOR_THE_COMMAND`], which from now on never end this process.
pub(super) struct CommandSignals {
    streams: Vec<(Signal, unix::Signal)>,
    last_quit: Origin,
}

impl CommandSignals {
    pub fn handle() -> io::Result<Self> {
        let last_quit = Origin::of(Signal::QUIT)?;

        let mut streams = Vec::new();
        for signal in FOR_THE_COMMAND {
            streams.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        }
        Ok(Self { streams, last_quit })
    }

    /// Whether a signal that has just arrived is a Ctrl-\, which the whole process group has received.
    pub fn is_from_terminal(&self, signal: Signal) -> bool {
        signal == Signal::QUIT && self.last_quit.is_terminal()
    }

    pub async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

pub(super) const fn signal_of(stop: Stop) -> Signal {
    match stop {
        Stop::Interrupt => Signal::INT,
        Stop::Terminate => Signal::TERM,
    }
}

/// The outcome of a wait that a signal has ended.
pub(super) const fn failure_of(stop: Stop) -> Failure {
    Failure::Reported(code_of_signal(signal_of(stop).as_raw()))
}

/// The exit code with which shells report a process that a signal has ended.
pub(super) const fn code_of_signal(signal: i32) -> u8 {
    (128 + signal) as u8
}
