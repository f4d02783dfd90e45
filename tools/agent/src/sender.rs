//! The send loop: gives each topic its turns, saves the positions, reports what all topics share, and decides
//! when `--once` ends.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::brokers::Brokers;
use crate::error::AgentError;
use crate::leftover::Leftover;
use crate::position::{Positions, Update};
use crate::spool::topics::Budget;
use crate::spooler::is_exhaustion;
use crate::status::set;
use crate::topic_sender::{Link, TopicSender};

/// How long a reload waits for records in flight. No stop waits for a topic that is stalled for as long.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// With `--once`, a topic is given up when brokers neither acknowledge its records nor report an error for
/// this long.
const ONCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Records that wait this long beyond `linger-ms` are reported as a fault.
const STALL_AFTER: Duration = Duration::from_secs(5);
/// The longest sleep of the loop.
const TICK: Duration = Duration::from_secs(1);
/// The subject of the fault when the state directory can't be written.
const STATE_DIR: &str = "state-dir";
/// The subject of the fault when a spool is full.
const SPOOL: &str = "spool";

/// Why a pipeline is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Another pipeline follows at once, and reads on.
    Reload,
    /// The process ends, and perhaps its machine.
    Shutdown,
}

#[derive(Debug)]
pub struct Sender {
    link: Link,
    brokers: Brokers,
    topics: Vec<TopicSender>,
    budget: Budget,
    positions: Positions,
    /// The checkpoints of files that wait for no record.
    checkpoints: mpsc::Receiver<Vec<Update>>,
    once: bool,
    next_commit: Instant,
}

impl Sender {
    /// Must be called within a runtime.
    pub fn new(
        link: Link,
        topics: Vec<TopicSender>,
        budget: Budget,
        positions: Positions,
        checkpoints: mpsc::Receiver<Vec<Update>>,
        once: bool,
    ) -> Self {
        let brokers = Brokers::new(link.producer.cluster().clone(), Arc::clone(&link.status));
        let next_commit = Instant::now() + Duration::from_millis(link.config.commit_ms);
        Self { link, brokers, topics, budget, positions, checkpoints, once, next_commit }
    }

    /// Runs until the inputs have ended and everything is delivered, or until `stop` is set. Returns its
    /// value in that case.
    pub async fn run(&mut self, mut stop: watch::Receiver<Option<Stop>>) -> Result<Option<Stop>, AgentError> {
        // From now on, the next start can tell a crash from a clean shutdown.
        let saved = self.positions.save(false);
        self.tolerate_full_disk(saved).map_err(AgentError::Positions)?;

        loop {
            let turn_start = Instant::now();
            let has_more = self.turn().await?;

            let is_given_up = self.check_progress();
            if self.once && self.is_done() {
                self.commit(true).map_err(AgentError::Positions)?;
                // A wrong address must show even if there was nothing to ship.
                self.brokers.probe().await;
                return self.link.status.faults.check().map(|()| None);
            }
            if self.once && is_given_up {
                self.commit(false).map_err(AgentError::Positions)?;
                self.link.status.faults.check()?;
                return Err(AgentError::Undeliverable { bootstrap: self.link.config.bootstrap.clone() });
            }

            let wake = if has_more { Instant::now() } else { self.next_timer(turn_start) };
            let is_stopped = tokio::select! {
                () = poll_fn(|context| self.poll_events(context)) => false,
                () = sleep_until(wake) => false,
                _ = stop.wait_for(Option::is_some) => true,
            };
            if is_stopped {
                return Ok(*stop.borrow());
            }
        }
    }

    /// Sends some records, and commits if that is due. Returns whether there may be more.
    async fn turn(&mut self) -> Result<bool, AgentError> {
        let has_more = self.give_turns().await.map_err(AgentError::Spool)?;
        self.update_gauges();
        self.commit_if_due()?;
        Ok(has_more)
    }

    fn commit_if_due(&mut self) -> Result<(), AgentError> {
        if Instant::now() >= self.next_commit {
            self.commit(false).map_err(AgentError::Positions)?;
        }
        Ok(())
    }

    /// Lets each topic send or spool some records. Returns whether one may have more.
    async fn give_turns(&mut self) -> io::Result<bool> {
        // A file's sighting comes before its records, and must be written before those are sent.
        self.take_checkpoints();

        // The topic that has waited longest gets the rate limit's next tokens.
        if self.link.rate_limit.is_some() {
            self.topics.sort_by_key(|topic| topic.last_sent);
        }

        let budget = self.budget;
        let backlogs = budget.for_backlogs();
        let mut claims = self.claims(budget);
        let mut backlog_claims = self.claims(backlogs);
        let mut has_more = false;
        for topic in &mut self.topics {
            let bytes = topic.spooler.bytes();
            claims -= budget.claim(bytes);
            backlog_claims -= backlogs.claim(bytes);
            topic.spooler.set_limit(budget.limit(claims));
            topic.spooler.set_backlog_limit(backlogs.limit(backlog_claims));

            topic.advance_positions(&mut self.positions);
            has_more |= topic.send_some(&mut self.link).await?;
            if !self.once {
                topic.spool_overdue(&self.link)?;
            }

            let bytes = topic.spooler.bytes();
            claims += budget.claim(bytes);
            backlog_claims += backlogs.claim(bytes);
        }
        Ok(has_more)
    }

    /// The space that all spools keep from a budget.
    fn claims(&self, budget: Budget) -> u64 {
        self.topics.iter().map(|topic| budget.claim(topic.spooler.bytes())).sum()
    }

    /// Takes what has arrived from the inputs and the brokers.
    fn poll_events(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut has_event = false;
        if let Poll::Ready(Some(checkpoints)) = self.checkpoints.poll_recv(context) {
            self.add_checkpoints(checkpoints);
            has_event = true;
        }

        for topic in &mut self.topics {
            has_event |= topic.poll_events(context);
        }
        if has_event { Poll::Ready(()) } else { Poll::Pending }
    }

    fn take_checkpoints(&mut self) {
        while let Ok(checkpoints) = self.checkpoints.try_recv() {
            self.add_checkpoints(checkpoints);
        }
    }

    fn add_checkpoints(&mut self, checkpoints: Vec<Update>) {
        for checkpoint in checkpoints {
            self.positions.update(checkpoint);
        }
        self.positions.flush_checkpoints();
    }

    /// When the loop must run even without an event. A wait that ended before `turn_start` held nothing back.
    fn next_timer(&self, turn_start: Instant) -> Instant {
        let backoffs = self.topics.iter().map(|topic| topic.not_before).chain([self.link.next_token]);
        backoffs.filter(|end| *end > turn_start).fold(self.next_commit.min(turn_start + TICK), Instant::min)
    }

    fn update_gauges(&self) {
        let Link { config, status, .. } = &self.link;
        let topics = || self.topics.iter();
        set(&status.spool_full, u64::from(topics().any(|topic| topic.spooler.is_full())));
        set(&status.brokers_away, u64::from(topics().any(|topic| topic.is_unavailable(config))));
        set(&status.in_flight_records, topics().map(|topic| topic.in_flight.waiting_count() as u64).sum());
    }

    /// Whether all inputs have ended, and all their records are delivered.
    fn is_done(&self) -> bool {
        self.topics.iter().all(|topic| topic.is_empty() && !topic.has_files() && !topic.has_live_inputs())
    }

    /// Reports stalled delivery. Returns whether `--once` has waited long enough for some topics, and the
    /// others have nothing left to send.
    fn check_progress(&self) -> bool {
        let config = &self.link.config;
        let mut stalls = Vec::new();
        let mut has_timed_out = false;
        let mut has_work = false;
        for topic in &self.topics {
            if topic.is_empty() {
                // The thread that reads files doesn't end while a topic is paused, so only silence shows that
                // it has read this topic's files.
                let may_get_lines = topic.has_files() && topic.last_sent.elapsed() < STALL_AFTER;
                has_work |= may_get_lines || topic.has_live_inputs();
                continue;
            }

            let stalled_for =
                topic.in_flight.stalled_for().saturating_sub(Duration::from_millis(config.linger_ms));
            if stalled_for < STALL_AFTER {
                has_work = true;
                continue;
            }

            let has_cause = self.explain_stall(topic, &mut stalls);
            let has_retried = stalled_for >= Duration::from_millis(config.once_retry_ms);
            if has_retried && (has_cause || stalled_for >= ONCE_TIMEOUT) {
                has_timed_out = true;
            } else {
                has_work = true;
            }
        }

        self.brokers.report_stalls(&stalls);
        has_timed_out && !has_work
    }

    /// Adds a stalled topic to `stalls`, unless another fault explains it. Returns whether a cause is known.
    fn explain_stall(&self, topic: &TopicSender, stalls: &mut Vec<String>) -> bool {
        let lookup_error = topic.lookup.error();
        if lookup_error.is_some_and(|error| error.code().is_some()) || self.brokers.are_unreachable() {
            return true;
        }

        // The producer's error may be another topic's, so it comes last.
        let own_error = topic.in_flight.last_error().or(lookup_error).map(ToString::to_string);
        let cause = own_error.or_else(|| self.link.producer.last_error());
        stalls.push(format!("{} ({})", topic.topic, cause.as_deref().unwrap_or("no response")));
        cause.is_some()
    }

    /// Makes the positions of delivered and spooled records durable. `clean` marks a shutdown after which
    /// the positions count all that was shipped.
    fn commit(&mut self, clean: bool) -> io::Result<()> {
        self.next_commit = Instant::now() + Duration::from_millis(self.link.config.commit_ms);
        self.take_checkpoints();

        // A spool that can't be synced advances no position, so the others' positions are still saved.
        let mut spooled = Ok(());
        for topic in &mut self.topics {
            let synced = topic.sync_spool(&mut self.positions);

            // Delivered records leave the spool first: that may be the space which the positions need.
            topic.spooler.release(self.positions.spool(&topic.topic))?;
            let appended = topic.spooler.take_disk_error().map_or(Ok(()), Err);
            spooled = spooled.and(synced).and(appended);
        }
        self.report_spools();

        let saved = if self.positions.is_dirty() || clean { self.positions.save(clean) } else { Ok(()) };
        self.tolerate_full_disk(saved.and(spooled))?;
        self.link.status.record();
        Ok(())
    }

    fn report_spools(&self) {
        let status = &self.link.status;
        set(&status.spool_bytes, self.topics.iter().map(|topic| topic.spooler.bytes()).sum());
        let used = self.topics.iter().map(|topic| topic.spooler.used_percent());
        set(&status.spool_used_percent, used.max().unwrap_or(0));

        let faults: Vec<String> = self
            .topics
            .iter()
            .filter_map(|topic| Some(format!("it is full for {}: {}", topic.topic, topic.spooler.fault()?)))
            .collect();
        if faults.is_empty() {
            status.faults.clear(SPOOL);
        } else {
            status.faults.report_loss(SPOOL, faults.join("; "));
        }
    }

    /// Reports a full disk as a fault and passes other errors on. The next commit tries again.
    fn tolerate_full_disk(&self, outcome: io::Result<()>) -> io::Result<()> {
        let Link { config, status, .. } = &self.link;
        set(&status.disk_full, u64::from(outcome.is_err()));
        match outcome {
            Ok(()) => status.faults.clear(STATE_DIR),
            Err(error) if is_exhaustion(&error) => {
                let reason = format!(
                    "{} can't be written: {error}; shipping goes on, but a restart will send records again",
                    config.state_dir.display()
                );
                status.faults.report(STATE_DIR, reason);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends until files and journals have ended and their records are in flight, at most until `deadline`.
    pub async fn drain_files(&mut self, deadline: Instant) -> Result<(), AgentError> {
        self.drain(deadline, |topic| !topic.has_files() && (topic.has_sent_all() || is_stalled(topic))).await
    }

    /// Sends until the other inputs have ended and all records are delivered, at most until `deadline`.
    pub async fn drain_live(&mut self, deadline: Instant) -> Result<(), AgentError> {
        self.drain(deadline, |topic| !topic.has_live_inputs() && (topic.is_empty() || is_stalled(topic)))
            .await
    }

    async fn drain(
        &mut self,
        deadline: Instant,
        is_over: fn(&TopicSender) -> bool,
    ) -> Result<(), AgentError> {
        loop {
            let turn_start = Instant::now();
            let has_more = self.turn().await?;
            if !has_more {
                self.end_linger().await;
            }
            if self.topics.iter().all(is_over) || Instant::now() >= deadline {
                return Ok(());
            }

            let wake = if has_more { Instant::now() } else { self.next_timer(turn_start).min(deadline) };
            tokio::select! {
                () = poll_fn(|context| self.poll_events(context)) => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Makes the producer send its batches now, since `linger-ms` may be longer than a stop.
    async fn end_linger(&self) {
        // The first poll of a flush does that. `InFlight` waits for the outcomes.
        tokio::select! {
            biased;
            _ = self.link.producer.flush() => {}
            () = std::future::ready(()) => {}
        }
    }

    /// Ends the pipeline for a reload.
    pub async fn hand_over(&mut self) -> Result<(), AgentError> {
        self.stop(Instant::now() + STOP_TIMEOUT).await?;
        self.commit(false).map_err(AgentError::Positions)
    }

    /// Ends the pipeline for a shutdown, and waits for records in flight until `deadline`. Returns what it
    /// has taken from the inputs and not delivered.
    pub async fn shut_down(&mut self, deadline: Instant) -> Result<Leftover, AgentError> {
        let mut leftover = Leftover::default();
        for topic in self.topics.iter().filter(|topic| topic.has_live_inputs()) {
            leftover.unread_inputs.push(format!("the sockets or stdin of topic {}", topic.topic));
        }

        self.stop(deadline).await?;
        let clean = self.topics.iter().all(|topic| topic.in_flight.is_empty());
        self.commit(clean).map_err(AgentError::Positions)?;

        self.checkpoints.close();
        for topic in &mut self.topics {
            leftover.add(topic.take_leftover().await);
        }
        Ok(leftover)
    }

    /// Waits for the records in flight until `deadline`, and spools what can't be read again.
    async fn stop(&mut self, deadline: Instant) -> Result<(), AgentError> {
        self.link.rate_limit = None;

        // The inputs go on during the wait, which may be long: sockets are read, and rotations are seen.
        self.await_outcomes(deadline).await?;
        let mut has_sent = false;
        for topic in &mut self.topics {
            has_sent |= topic.close_live(&mut self.link).await.map_err(AgentError::Spool)?;
        }
        if has_sent {
            self.await_outcomes(Instant::now() + STOP_TIMEOUT).await?;
        }

        for topic in &mut self.topics {
            topic.spool_rest(&self.positions).map_err(AgentError::Spool)?;
        }
        Ok(())
    }

    /// Waits for the records in flight, so that the next run doesn't send them again.
    async fn await_outcomes(&mut self, deadline: Instant) -> Result<(), AgentError> {
        loop {
            self.take_checkpoints();
            for topic in &mut self.topics {
                topic.advance_positions(&mut self.positions);
                topic.spool_overdue(&self.link).map_err(AgentError::Spool)?;
                topic.finish_batch(&mut self.link).await.map_err(AgentError::Spool)?;
            }
            self.end_linger().await;

            // Files are read and deleted meanwhile. After a kill, those without a saved end would seem lost.
            self.commit_if_due()?;

            let waiting = self.topics.iter().filter(|topic| topic.in_flight.is_waiting());
            let Some(stalled_for) = waiting.map(|topic| topic.in_flight.stalled_for()).min() else {
                return Ok(());
            };
            let now = Instant::now();
            if now >= deadline || stalled_for >= STOP_TIMEOUT {
                return Ok(());
            }

            let wake = deadline.min(now + (STOP_TIMEOUT - stalled_for).min(TICK)).min(self.next_commit);
            let _ = timeout_at(wake, poll_fn(|context| self.poll_events(context))).await;
        }
    }
}

fn is_stalled(topic: &TopicSender) -> bool {
    topic.in_flight.stalled_for() >= STOP_TIMEOUT
}
