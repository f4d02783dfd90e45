//! Futexes, clocks, randomness, and what a program learns about its machine.

use std::fmt::Write;
use std::time::Duration;

use rand::prelude::*;
use rustix::io::Errno;

use super::{Caller, Outcome, Unfinished};
use crate::kernel::hardware::UPTIME;
use crate::kernel::network::{address_of, name_of};
use crate::kernel::process::Wait;

/// It stands in for the name servers: the C library opens it once for each lookup.
pub(super) const HOSTS_FILE: &str = "/etc/hosts";
const LOCALHOST_LINE: &str = "127.0.0.1 localhost\n";

impl Caller<'_> {
    pub(super) fn futex(&mut self, address: u64, operation: i32, value: u32, timeout: u64) -> Outcome {
        let command = operation & libc::FUTEX_CMD_MASK;
        match command {
            libc::FUTEX_WAKE => return Ok(self.wake_futex(address, value as usize)),
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => {}
            _ => self.unsupported(),
        }

        if self.call.has_waited {
            return if self.wait == Wait::Nothing { Ok(0) } else { Err(Errno::TIMEDOUT.into()) };
        }
        if self.process.memory.u32(address) != value {
            return Err(Errno::AGAIN.into());
        }

        let deadline = (timeout != 0).then(|| self.deadline_at(timeout, command == libc::FUTEX_WAIT_BITSET));
        Err(Unfinished::Waits(Wait::Futex(address), deadline))
    }

    fn wake_futex(&mut self, address: u64, count: usize) -> usize {
        let mut waiting = self.process.waiting_for(Wait::Futex(address));
        waiting.shuffle(self.rng);
        waiting.truncate(count);

        for thread in &waiting {
            let turn = self.agenda.now() + self.hardware.time_to_next_call(self.rng);
            self.process.schedule(self.agenda, *thread, Wait::Nothing, Some(turn));
        }
        waiting.len()
    }

    /// Reads a timeout, or a time of the monotonic clock.
    pub(super) fn deadline_at(&self, address: u64, is_absolute: bool) -> Duration {
        let time = self.duration_at(address);
        if is_absolute { time.saturating_sub(UPTIME) } else { self.call.began.saturating_add(time) }
    }

    pub(super) fn sleep(&self, flags: i32, time: u64) -> Outcome {
        if self.call.has_waited {
            return Ok(0);
        }
        Err(Unfinished::Waits(Wait::Nothing, Some(self.deadline_at(time, flags == libc::TIMER_ABSTIME))))
    }

    pub(super) fn wall_clock(&self) -> Duration {
        self.hardware.epoch + self.agenda.now()
    }

    pub(super) fn read_clock(&self, clock: i32, out: u64) -> Outcome {
        let time = match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => self.wall_clock(),
            _ => UPTIME + self.agenda.now(),
        };
        self.process.memory.write_words(out, &[time.as_secs(), time.subsec_nanos().into()]);
        Ok(0)
    }

    pub(super) fn read_seconds(&self, out: u64) -> Outcome {
        let seconds = self.wall_clock().as_secs();
        if out != 0 {
            self.process.memory.write_words(out, &[seconds]);
        }
        Ok(seconds as usize)
    }

    pub(super) fn random_bytes(&mut self, out: u64, len: usize) -> Outcome {
        let mut bytes = vec![0; len];
        self.rng.fill_bytes(&mut bytes);
        self.process.memory.write(out, &bytes);
        Ok(len)
    }

    pub(super) fn cores(&self, mask: u64) -> Outcome {
        self.process.memory.write_words(mask, &[(1 << self.hardware.cores) - 1]);
        Ok(size_of::<u64>())
    }

    pub(super) fn limit(&self, resource: u32, out: u64) -> Outcome {
        let limit = match resource {
            libc::RLIMIT_NOFILE => 65_536,
            libc::RLIMIT_STACK => 8 << 20,
            _ => libc::RLIM_INFINITY,
        };
        if out != 0 {
            self.process.memory.write_words(out, &[limit, limit]);
        }
        Ok(0)
    }

    pub(super) fn system_name(&self, out: u64) -> Outcome {
        let fields = ["Linux", &name_of(self.process.host), "6.12.0", "", "x86_64", ""];
        self.process.memory.write(out, fields.map(|field| format!("{field:\0<65}")).concat().as_bytes());
        Ok(0)
    }

    pub(super) fn working_directory(&self, out: u64) -> Outcome {
        self.process.memory.write(out, b"/\0");
        Ok(2)
    }

    /// The content of a file that is not on the disk.
    pub(super) fn system_file(&self, path: &str) -> Option<String> {
        match path {
            "/etc/nsswitch.conf" => Some("hosts: files\n".to_owned()),
            HOSTS_FILE if self.hardware.lookups.fails => Some(LOCALHOST_LINE.to_owned()),
            HOSTS_FILE => {
                let mut text = LOCALHOST_LINE.to_owned();
                for host in 0..self.hosts {
                    writeln!(text, "{} {}", address_of(host), name_of(host)).unwrap();
                }
                Some(text)
            }
            "/proc/meminfo" => Some(format!("MemTotal: {} kB\n", self.hardware.memory_bytes >> 10)),
            "/proc/net/fib_trie" => Some(format!("|-- {}\n/32 host LOCAL\n", address_of(self.process.host))),
            "/proc/sys/kernel/random/boot_id" => {
                Some(format!("{}-{}\n", self.process.host, self.hardware.boots))
            }
            _ => None,
        }
    }
}
