//! Starting and joining threads. The children of a scheduled thread are scheduled too.

use std::io;
use std::mem::DropGuard;
use std::panic::Location;
use std::sync::Arc;
use std::thread;
pub use std::thread::Scope;
use std::time::Duration;

use super::scheduled::{self, Address, ScheduledThread};

pub struct Builder {
    real: thread::Builder,
    name: String,
}

pub struct JoinHandle<T> {
    real: thread::JoinHandle<T>,
    scheduled: Option<Arc<dyn ScheduledThread>>,
}

impl Builder {
    #[expect(clippy::new_without_default, reason = "the type of std has none")]
    pub fn new() -> Self {
        Self { real: thread::Builder::new(), name: String::new() }
    }

    pub fn name(self, name: String) -> Self {
        Self { real: self.real.name(name.clone()), name }
    }

    pub fn stack_size(self, bytes: usize) -> Self {
        Self { real: self.real.stack_size(bytes), name: self.name }
    }

    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let scheduled = scheduled::current().map(|parent| parent.add_thread(&self.name, None));
        let child = scheduled.clone();
        let real = self.real.spawn(move || scheduled::run_as(child, work))?;
        Ok(JoinHandle { real, scheduled })
    }

    /// Only the end of the scope joins the thread.
    pub fn spawn_scoped<'scope>(
        self,
        scope: &'scope Scope<'scope, '_>,
        work: impl FnOnce() + Send + 'scope,
    ) -> io::Result<()> {
        let child =
            scheduled::current().map(|parent| parent.add_thread(&self.name, Some(Address::of(scope))));
        self.real.spawn_scoped(scope, move || scheduled::run_as(child, work)).map(drop)
    }
}

impl<T> JoinHandle<T> {
    #[track_caller]
    pub fn join(self) -> thread::Result<T> {
        if let Some(child) = &self.scheduled {
            scheduled::wait_until(&mut || child.has_ended(), Location::caller());
        }
        self.real.join()
    }
}

#[track_caller]
pub fn scope<'env, T>(work: impl for<'scope> FnOnce(&'scope Scope<'scope, 'env>) -> T) -> T {
    let Some(parent) = scheduled::current() else { return thread::scope(work) };
    let caller = Location::caller();

    thread::scope(|scope| {
        let _join = DropGuard::new((), |()| {
            parent.wait_until(&mut || parent.has_scope_ended(Address::of(scope)), caller)
        });
        work(scope)
    })
}

#[track_caller]
pub fn sleep(duration: Duration) {
    let Some(thread) = scheduled::current() else { return thread::sleep(duration) };
    thread.park(None, Some(duration), Location::caller());
}
