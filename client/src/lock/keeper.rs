//! Keeps a session's lease: asks the ensemble again and again, and tells what follows.
//!
//! The question is `sync`: its answer comes from the ensemble's leader, which that of a local read doesn't. (Pings
//! would do as well, but their answers are the client library's own affair.) A server that isn't the leader hands on
//! whom it has heard: one of Loggos' every few tens of milliseconds, so that the answer to one question proves that the
//! leader heard of the question *before* it, and the lease counts from that one. A ZooKeeper's does so when the leader asks,
//! twice a tick, and a session lasts two ticks at least: there the lease counts from the last question that is a quarter of
//! the time-out older. Called by `LockService`.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::LeaseView;
use super::lease::Lease;
use loggos_registry::{RegistryError, Session};

/// A session's time-out is as long as so many questions.
const QUESTIONS: u32 = 6;
/// The shortest pause between two questions: a server has handed on whom it heard by then.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// What part of a session's time-out may pass until a ZooKeeper's leader hears of whom another server has heard.
const UNTOLD: u32 = 4;

/// The task.
pub(super) struct Keeper(JoinHandle<()>);

impl Drop for Keeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Keeper {
    /// Starts it; the session was answered just now.
    pub async fn start(
        session: Session,
        grace: Duration,
        linger: Duration,
    ) -> (Self, watch::Receiver<LeaseView>) {
        let started = Instant::now();
        let ours = wish(&session, linger).await;
        let lease = Lease::new(session.timeout(), grace, Duration::ZERO);
        let generation = *session.generation().borrow();
        let (tell, told) = watch::channel(LeaseView { generation, state: lease.state() });
        let questions = Questions::since(Duration::ZERO);
        let keeping = Keeping { session, grace, linger, ours, started, questions, lease, generation, tell };
        (Self(tokio::spawn(keeping.run())), told)
    }
}

struct Keeping {
    session: Session,
    grace: Duration,
    linger: Duration,
    /// Whether the ensemble is known to be Loggos'.
    ours: bool,
    started: Instant,
    questions: Questions,
    lease: Lease,
    generation: u64,
    tell: watch::Sender<LeaseView>,
}

impl Keeping {
    async fn run(mut self) {
        let mut generations = self.session.generation();
        loop {
            let sent = self.started.elapsed();
            let pause = (self.session.timeout() / QUESTIONS).max(PAUSE_MIN);
            let asked = self.session.clone();
            let mut question = Box::pin(async move { asked.sync().await });
            let mut answer = None;
            // One question at a time; the lease's end isn't missed while it waits for its answer.
            while answer.is_none() {
                tokio::select! {
                    outcome = &mut question => answer = Some(outcome),
                    () = until(self.started, self.lease.next_deadline()) => self.pass(),
                    _ = generations.changed() => break,
                }
            }
            let generation = *generations.borrow_and_update();
            // An answer to a question of the old session says nothing of the new one.
            if let Some(Ok(())) = answer
                && generation == self.generation
            {
                let untold = if self.ours { Duration::ZERO } else { self.session.timeout() / UNTOLD };
                let heard = self.questions.answered(sent, untold);
                self.lease.answered(heard, self.started.elapsed());
            }
            self.pass();
            self.renew(generation).await;
            let next = tokio::time::Instant::from_std(self.started + sent + pause);
            loop {
                tokio::select! {
                    () = tokio::time::sleep_until(next) => break,
                    () = until(self.started, self.lease.next_deadline()) => self.pass(),
                    _ = generations.changed() => break,
                }
            }
            let generation = *generations.borrow_and_update();
            self.renew(generation).await;
        }
    }

    /// Time has passed: says so if it matters.
    fn pass(&mut self) {
        self.lease.tick(self.started.elapsed());
        self.say();
    }

    fn say(&self) {
        let view = LeaseView { generation: self.generation, state: self.lease.state() };
        self.tell.send_if_modified(|told| {
            let news = *told != view;
            if news {
                tracing::info!(state = ?view.state, generation = view.generation, "the lease");
            }
            *told = view;
            news
        });
    }

    /// There is a new session: the old one's end is told before it.
    async fn renew(&mut self, generation: u64) {
        if generation == self.generation {
            return;
        }
        self.lease.lost();
        self.say();
        let sent = self.started.elapsed();
        self.ours = wish(&self.session, self.linger).await;
        self.generation = generation;
        self.questions = Questions::since(sent);
        self.lease = Lease::new(self.session.timeout(), self.grace, sent);
        self.say();
    }
}

/// When the questions were sent that were answered, the newest last, as far as they matter.
#[derive(Debug)]
struct Questions(VecDeque<Duration>);

impl Questions {
    /// The session began then, which the leader knows.
    fn since(began: Duration) -> Self {
        Self(VecDeque::from([began]))
    }

    /// The one that was sent at `sent` is answered: gives the newest before it that the leader has heard of for certain, if
    /// it is told of a question after `untold` at the latest.
    fn answered(&mut self, sent: Duration, untold: Duration) -> Duration {
        while let Some(next) = self.0.get(1)
            && *next + untold <= sent
        {
            self.0.pop_front();
        }
        let heard = self.0.front().copied().unwrap_or_default();
        self.0.push_back(sent);
        heard
    }
}

/// Asks for lock-delay, where there is such a thing: Loggos' coordinator alone has it, and is known by it.
async fn wish(session: &Session, linger: Duration) -> bool {
    match session.set_linger(linger).await {
        Ok(()) => return true,
        Err(_) if linger.is_zero() => {}
        Err(RegistryError::Absent) => tracing::warn!("this ensemble has no lock-delay"),
        Err(error) => tracing::warn!(%error, "lock-delay could not be asked for"),
    }
    false
}

/// Until a time on the keeper's clock; for ever if there is none.
async fn until(started: Instant, at: Option<Duration>) {
    match at {
        Some(at) => tokio::time::sleep_until(tokio::time::Instant::from_std(started + at)).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::LeaseState;
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    proptest! {
        /// A ZooKeeper's follower tells the leader of its sessions when it is asked, every half tick, and dies at the worst
        /// moment: right behind an answer. As long as the lease is safe the leader hasn't ended the session.
        #[test]
        fn a_zookeepers_leader_knows_late_whom_a_follower_heard(
            tick in 100u64..3000,
            ticks in 2u64..12,
            phase in 0u64..1500,
            pauses in prop::collection::vec(1u64..4000, 1..20),
        ) {
            let timeout = tick * ticks;
            let mut lease = Lease::new(ms(timeout), ms(60_000), ms(0));
            let mut questions = Questions::since(ms(0));
            let mut sent = 0;
            let mut heard = vec![0];
            for pause in pauses {
                // The last question is answered before the next one is sent, and at once.
                sent += pause.min(timeout / 2);
                heard.push(sent);
                lease.answered(questions.answered(ms(sent), ms(timeout) / UNTOLD), ms(sent));
            }
            // The leader asked last before the answer; what the follower had heard by then counts from that moment.
            let half = tick / 2;
            let asked = (0..).map(|n| phase % half + n * half).take_while(|at| *at <= sent);
            let mut deadline = timeout;
            let mut previous = 0;
            for at in asked {
                if heard.iter().any(|heard| (previous..=at).contains(heard)) {
                    deadline = at + timeout;
                }
                previous = at;
            }
            lease.tick(ms(deadline));
            prop_assert_ne!(lease.state(), LeaseState::Safe);
        }
    }
}
