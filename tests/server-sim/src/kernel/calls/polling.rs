//! epoll, and the timers that it waits for.

use std::rc::Rc;
use std::time::Duration;

use rand::prelude::*;

use super::{Caller, Outcome, Unfinished};
use crate::kernel::process::{Description, Interest, Wait};

impl Caller<'_> {
    /// Sets a timer that fires once. `setting` points to an `itimerspec`.
    pub(super) fn set_timer(&mut self, descriptor: u64, flags: i32, setting: u64) -> Outcome {
        let Description::Timer(deadline) = &*self.process.description(descriptor)? else {
            self.unsupported()
        };
        let value = setting + 16;

        if self.duration_at(value).is_zero() {
            deadline.set(None);
        } else {
            deadline.set(Some(self.deadline_at(value, flags == libc::TFD_TIMER_ABSTIME)));
        }
        self.stir();
        Ok(0)
    }

    pub(super) fn change_interest(
        &mut self,
        epoll: u64,
        operation: i32,
        descriptor: u64,
        event: u64,
    ) -> Outcome {
        let Description::Epoll(interests) = &*self.process.description(epoll)? else { self.unsupported() };
        if operation == libc::EPOLL_CTL_DEL {
            interests.borrow_mut().remove(&(descriptor as i32));
            return Ok(0);
        }

        // An `epoll_event` is packed: four bytes of events, and eight of the token.
        let event = self.process.memory.read(event, 12);
        let (events, token) = event.split_at(4);
        let interest = Interest {
            target: Rc::downgrade(&self.process.description(descriptor)?),
            socket: self.socket(descriptor).ok(),
            events: i32::from_ne_bytes(events.try_into().unwrap()) | libc::EPOLLERR | libc::EPOLLHUP,
            token: u64::from_ne_bytes(token.try_into().unwrap()),
            reported: None,
        };
        interests.borrow_mut().insert(descriptor as i32, interest);
        self.stir();
        Ok(0)
    }

    pub(super) fn poll(&mut self, epoll: u64, out: u64, count: usize, timeout_ms: i32) -> Outcome {
        let Description::Epoll(interests) = &*self.process.description(epoll)? else { self.unsupported() };
        let now = self.agenda.now();
        let deadline = u64::try_from(timeout_ms).ok().map(|ms| self.call.began + Duration::from_millis(ms));

        let mut next_turn = deadline;
        let mut ready = Vec::new();
        for interest in interests.borrow_mut().values_mut() {
            let is_old = |edges| interest.events & libc::EPOLLET != 0 && interest.reported == Some(edges);
            if interest.socket.is_some_and(|id| is_old(self.network.sockets[id].edges)) {
                continue;
            }

            let (events, edges) = match interest.target.upgrade().as_deref() {
                Some(Description::Socket(id)) => {
                    (self.network.readiness(*id), self.network.sockets[*id].edges)
                }
                Some(Description::EventCounter { value, edges }) if value.get() > 0 => {
                    (libc::EPOLLIN, edges.get())
                }
                Some(Description::Timer(at)) if at.get().is_some_and(|at| at <= now) => (libc::EPOLLIN, 0),
                Some(Description::Timer(at)) => {
                    next_turn = next_turn.into_iter().chain(at.get()).min();
                    continue;
                }
                _ => continue,
            };

            let events = events & interest.events;
            if events == 0 || is_old(edges) || ready.len() == count {
                continue;
            }

            ready.push([&events.to_ne_bytes()[..], &interest.token.to_ne_bytes()].concat());
            interest.reported = Some(edges);
            if interest.events & libc::EPOLLONESHOT != 0 {
                interest.events = 0;
            }
        }

        if ready.is_empty() && deadline.is_none_or(|deadline| now < deadline) {
            return Err(Unfinished::Waits(Wait::Descriptors, next_turn));
        }
        ready.shuffle(self.rng);
        self.process.memory.write(out, &ready.concat());
        Ok(ready.len())
    }
}
