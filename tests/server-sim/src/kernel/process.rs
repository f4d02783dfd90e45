//! What the kernel knows of a running program: its threads and its descriptors.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rustix::io::{Errno, Result};

use super::agenda::{Agenda, Event, Host, SocketId, ThreadId, Ticket};
use super::disk::InodeId;
use super::tracee::{Memory, Tracee};
use super::vdso::Clock;

/// Lower descriptors are real: the standard streams, and the libraries that the loader maps.
pub const FIRST_DESCRIPTOR: i32 = 16;

/// A system call that has not returned yet. It is attempted again at each turn of its thread.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub number: i64,
    pub args: [u64; 6],
    pub began: Duration,
    pub has_waited: bool,
}

/// What can end a thread's wait before its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Nothing,
    Futex(u64),
    Descriptors,
}

pub struct Thread {
    pub tracee: Tracee,
    /// `None` before its first turn.
    pub call: Option<Call>,
    pub wait: Wait,
    /// The futex on which another thread joins this one.
    pub exit_futex: u64,
    turn: Option<Ticket>,
}

pub struct OpenFile {
    pub inode: InodeId,
    pub flags: i32,
    pub position: Cell<usize>,
    /// In a directory, the last path that was listed.
    pub last_listed: RefCell<String>,
}

/// A descriptor in an epoll set.
pub struct Interest {
    pub target: std::rc::Weak<Description>,
    /// The target, if it is a socket. Most are idle, and this tells so without a look at the description.
    pub socket: Option<SocketId>,
    pub events: i32,
    pub token: u64,
    /// The target's count of edges at the last report.
    pub reported: Option<u64>,
}

/// What a descriptor and its duplicates refer to.
pub enum Description {
    File(OpenFile),
    /// The unread rest of a file in `/etc` or `/proc`.
    Text(RefCell<Vec<u8>>),
    Output,
    Null,
    Socket(SocketId),
    Epoll(RefCell<BTreeMap<i32, Interest>>),
    EventCounter {
        value: Cell<u64>,
        edges: Cell<u64>,
    },
    Timer(Cell<Option<Duration>>),
}

pub struct Process {
    pub host: Host,
    pub memory: Memory,
    pub clock: Clock,
    pub threads: BTreeMap<ThreadId, Thread>,
    pub descriptors: BTreeMap<i32, Rc<Description>>,
    /// The holders of `flock`'s locks.
    pub locks: BTreeMap<InodeId, std::rc::Weak<Description>>,
    /// The writes with `O_DSYNC` that are under way: file, start and end. A kill waits for them.
    pub durable_writes: BTreeSet<(InodeId, usize, usize)>,
    /// Standard output and error, since their last whole line.
    pub output: String,
}

impl Process {
    pub fn new(host: Host, memory: Memory, clock: Clock) -> Self {
        let streams = [(0, Description::Null), (1, Description::Output), (2, Description::Output)];
        Self {
            host,
            memory,
            clock,
            threads: BTreeMap::new(),
            descriptors: streams.map(|(number, stream)| (number, Rc::new(stream))).into(),
            locks: BTreeMap::new(),
            durable_writes: BTreeSet::new(),
            output: String::new(),
        }
    }

    pub fn add_thread(&mut self, agenda: &mut Agenda, tracee: Tracee, exit_futex: u64) {
        let id = agenda.new_id();
        self.threads.insert(id, Thread { tracee, call: None, wait: Wait::Nothing, exit_futex, turn: None });
        self.wake(agenda, id);
    }

    /// Replaces a thread's wait, and the time of its next turn.
    pub fn schedule(&mut self, agenda: &mut Agenda, id: ThreadId, wait: Wait, turn: Option<Duration>) {
        let thread = self.threads.get_mut(&id).unwrap();
        if let Some(ticket) = thread.turn {
            agenda.cancel(ticket);
        }
        thread.wait = wait;
        thread.turn = turn.map(|at| agenda.schedule(at, Event::Turn(self.host, id)));
    }

    pub fn wake(&mut self, agenda: &mut Agenda, id: ThreadId) {
        self.schedule(agenda, id, Wait::Nothing, Some(agenda.now()));
    }

    pub fn waiting_for(&self, wait: Wait) -> Vec<ThreadId> {
        self.threads.iter().filter(|(_, thread)| thread.wait == wait).map(|(id, _)| *id).collect()
    }

    pub fn description(&self, descriptor: u64) -> Result<Rc<Description>> {
        self.descriptors.get(&(descriptor as i32)).cloned().ok_or(Errno::BADF)
    }

    /// Returns the new descriptor, which is the lowest free one.
    pub fn add_descriptor(&mut self, description: impl Into<Rc<Description>>) -> usize {
        let free =
            (FIRST_DESCRIPTOR..i32::MAX).find(|number| !self.descriptors.contains_key(number)).unwrap();
        self.descriptors.insert(free, description.into());
        free as usize
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        for thread in self.threads.values() {
            thread.tracee.signal(libc::SIGKILL);
        }
        for thread in self.threads.values().rev() {
            thread.tracee.reap();
        }
    }
}
