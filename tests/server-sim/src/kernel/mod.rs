//! The world beneath the servers. It knows nothing of Loggos: it runs Linux programs one thread at a time,
//! and serves their system calls from simulated clocks, disks and networks.
//!
//! | file | job |
//! |---|---|
//! | `tracee` | stops a real thread at each system call |
//! | `vdso` | replaces the clock that needs no call |
//! | `calls` | serves the calls |
//! | `agenda` | virtual time |
//! | `process` | threads and descriptors |
//! | `hardware` | a machine's drawn speeds, and its clock |
//! | `mounts` | a machine's disks |
//! | `disk`, `entries`, `inode` | names and bytes, and what a power cut leaves of them |
//! | `network`, `links` | TCP, and how its links fail |

pub mod agenda;
mod calls;
pub mod disk;
mod entries;
pub mod hardware;
mod inode;
pub mod links;
pub mod mounts;
pub mod network;
mod process;
mod tracee;
mod vdso;

use std::hash::{DefaultHasher, Hash};
use std::process::Command;
use std::task::Waker;
use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

use agenda::{Agenda, Event, Host, ThreadId};
use calls::{Caller, Unfinished};
use disk::{Disk, SHARED_MOUNT};
use hardware::{Hardware, UPTIME};
use mounts::Mounts;
use network::Network;
use process::{Call, Process, Wait};
use tracee::Stop;
pub use tracee::stay_on_this_core;
use vdso::Clock;

/// How often the threads of a paused machine look whether it runs again.
const PAUSE_POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

pub struct Machine {
    pub hardware: Hardware,
    /// How its last program has ended, unless the simulation killed it.
    pub exit: Option<Exit>,
    /// Wakes a task after so many further calls that change a name or sync a file.
    pub tripwire: Option<(u32, Waker)>,
    process: Option<Process>,
}

impl Machine {
    pub const fn is_running(&self) -> bool {
        self.process.is_some()
    }
}

pub struct Kernel {
    pub agenda: Agenda,
    pub network: Network,
    pub machines: Vec<Machine>,
    pub shared_disk: Disk,
    pub rng: SmallRng,
    /// The lines that a program has printed in its turn, until the oracle takes them.
    pub printed: Vec<String>,
    /// Covers the time, thread, number and result of every call.
    pub trace: DefaultHasher,
    pub calls: u64,
    pub prints_calls: bool,
}

impl Kernel {
    pub fn new(mut rng: SmallRng, machines: usize, mount_points: &[&str]) -> Self {
        let mut agenda = Agenda::default();
        let machine = |_| {
            let hardware = Hardware::draw(&mut rng, Mounts::formatted(mount_points, &mut agenda));
            Machine { hardware, exit: None, tripwire: None, process: None }
        };
        Self {
            machines: (0..machines).map(machine).collect(),
            shared_disk: Disk::formatted(SHARED_MOUNT, agenda.new_id()),
            agenda,
            network: Network::draw(&mut rng),
            rng,
            printed: Vec::new(),
            trace: DefaultHasher::new(),
            calls: 0,
            prints_calls: false,
        }
    }

    pub fn start(&mut self, host: Host, mut command: Command) {
        assert!(!self.machines[host].is_running());
        Clock::reserve(&mut command);
        let (main, memory) = tracee::spawn(command);
        let clock = Clock::install(main.id, &memory, self.rng.random_ratio(1, 8));

        let mut process = Process::new(host, memory, clock);
        process.add_thread(&mut self.agenda, main, 0);

        self.machines[host].process = Some(process);
        self.machines[host].exit = None;
        self.network.dark_hosts.remove(&host);
    }

    /// Sends SIGTERM, which the program's first thread handles at its next turn.
    pub fn terminate(&mut self, host: Host) {
        let Some(process) = &mut self.machines[host].process else { return };
        let (&id, main) = process.threads.first_key_value().unwrap();
        main.tracee.signal(libc::SIGTERM);

        // A futex may always wake without a cause.
        if matches!(main.wait, Wait::Futex(_)) {
            process.wake(&mut self.agenda, id);
        }
    }

    /// Ends the program at once. The page cache stays.
    pub fn kill(&mut self, host: Host) {
        let Machine { hardware, process, .. } = &mut self.machines[host];
        for (inode, start, end) in process.iter().flat_map(|process| &process.durable_writes) {
            let disk = hardware.mounts.disk_of(*inode).unwrap_or(&mut self.shared_disk);
            let _ = disk.sync(*inode, *start..*end);
        }
        self.end_process(host);
    }

    fn end_process(&mut self, host: Host) {
        let machine = &mut self.machines[host];
        let Some(mut process) = machine.process.take() else { return };
        for description in std::mem::take(&mut process.descriptors).into_values() {
            calls::release(description, &mut machine.hardware.mounts, &mut self.network, &mut self.agenda);
        }
    }

    pub fn cut_power(&mut self, host: Host) {
        self.end_process(host);
        self.network.cut_power(host);

        let hardware = &mut self.machines[host].hardware;
        hardware.mounts.cut_power(&mut self.rng);
        hardware.boots += 1;
    }

    /// Jumps to the next event, and handles it. Returns the machine whose program had its turn, if any.
    pub fn step(&mut self) -> Option<Host> {
        while let Some(host) = self.network.stirred_hosts.pop_first() {
            if let Some(Machine { process: Some(process), .. }) = self.machines.get_mut(host) {
                for id in process.waiting_for(Wait::Descriptors) {
                    process.wake(&mut self.agenda, id);
                }
            }
        }

        match self.agenda.advance() {
            Event::Alarm(waker) => waker.wake(),
            Event::Delivery(socket) => self.network.deliver(&mut self.agenda, socket),
            Event::Turn(host, thread) => {
                if let Some(exit) = self.take_turn(host, thread) {
                    self.kill(host);
                    self.machines[host].exit = Some(exit);
                }
                return Some(host);
            }
        }
        None
    }

    /// Attempts a thread's call. If that returns, the thread runs up to its next one.
    fn take_turn(&mut self, host: Host, id: ThreadId) -> Option<Exit> {
        let now = self.agenda.now();
        let hosts = self.machines.len();
        let Self { agenda, network, shared_disk, rng, printed, .. } = self;
        let Machine { hardware, process, tripwire, .. } = &mut self.machines[host];

        // The turns of a killed process stay on the agenda.
        let process = process.as_mut()?;
        let thread = process.threads.get(&id)?;
        let wait = thread.wait;
        if hardware.is_paused {
            process.schedule(agenda, id, wait, Some(now + PAUSE_POLL));
            return None;
        }
        let Some(call) = thread.call else { return self.run_thread(host, id) };

        if calls::is_crash_point(call.number)
            && let Some((left, waker)) = tripwire
        {
            *left = left.saturating_sub(1);
            if *left == 0 {
                waker.wake_by_ref();
            }
        }

        let outcome =
            Caller { call, wait, hosts, process, hardware, shared_disk, agenda, network, rng, printed }
                .serve();
        let thread = process.threads.get_mut(&id).unwrap();
        let result = match outcome {
            Ok(value) => value as i64,
            Err(Unfinished::Failed(error)) => -i64::from(error.raw_os_error()),
            Err(Unfinished::Real) => return self.run_thread(host, id),
            Err(Unfinished::Exits(exit)) => return Some(exit),
            Err(Unfinished::Waits(wait, timeout)) => {
                thread.call = Some(Call { has_waited: true, ..call });
                process.schedule(agenda, id, wait, timeout);
                return None;
            }
        };

        self.calls += 1;
        (now, id, call.number, result).hash(&mut self.trace);
        if self.prints_calls {
            let name = thread.tracee.name();
            eprintln!("{now:?} {host} {name}/{id}: call {} {:x?} = {result}", call.number, &call.args[..3]);
        }

        thread.tracee.return_from_call(result);
        self.run_thread(host, id)
    }

    fn run_thread(&mut self, host: Host, id: ThreadId) -> Option<Exit> {
        let now = self.agenda.now();
        let Machine { hardware, process, .. } = &mut self.machines[host];
        let process = process.as_mut().unwrap();

        let has_waited = process.threads[&id].call.is_none_or(|call| call.has_waited);
        process.clock.set(&process.memory, UPTIME + now, hardware.epoch - UPTIME, has_waited);

        loop {
            let thread = process.threads.get_mut(&id).unwrap();
            match thread.tracee.resume(&process.memory, || process.clock.nanoseconds(&process.memory)) {
                Stop::Call { number, args } => {
                    let began = now + hardware.time_to_next_call(&mut self.rng);
                    thread.call = Some(Call { number, args, began, has_waited: false });
                    process.schedule(&mut self.agenda, id, Wait::Nothing, Some(began));
                    return None;
                }
                Stop::Cloned(child) => {
                    let [_, _, _, exit_futex, ..] = thread.call.unwrap().args;
                    process.add_thread(&mut self.agenda, child, exit_futex);
                }
                Stop::Exited => {
                    let ended = process.threads.remove(&id).unwrap();
                    for joiner in process.waiting_for(Wait::Futex(ended.exit_futex)) {
                        process.wake(&mut self.agenda, joiner);
                    }
                    return None;
                }
                Stop::Signal(signal) => return Some(Exit::Signal(signal)),
            }
        }
    }
}
