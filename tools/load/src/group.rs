//! Several runs as members of one consumer group: each loads the partitions that are assigned to it, and
//! takes over those of a run that dies. A run ends when everything is loaded, by any run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{ConsumerError, Membership};
use loggos_protocol::ids::{Offset, TopicPartition};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::drain::drain;
use crate::error::LoadError;
use crate::job::Job;
use crate::loaded::Loaded;

/// How often to check whether the others have finished, and whether another run's partitions are free.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

type Ended = (TopicPartition, Result<Loaded, LoadError>);

/// This run's state as a group member.
struct GroupRun<'a> {
    job: &'a Arc<Job>,
    goals: BTreeMap<TopicPartition, Offset>,
    turns: Arc<Semaphore>,
    running: JoinSet<Ended>,
    /// The partitions being loaded, each with its stop signal.
    stops: BTreeMap<TopicPartition, watch::Sender<bool>>,
    /// Loaded to its goal, or stopped by a truncation or an unreadable batch.
    complete: BTreeSet<TopicPartition>,
    done: Vec<Loaded>,
}

/// Loads as a member of `group` until all of `goals` is loaded, or until it is stopped.
pub async fn load(
    job: &Arc<Job>,
    group: &str,
    goals: BTreeMap<TopicPartition, Offset>,
    parallel: usize,
    mut stopped: watch::Receiver<bool>,
) -> Result<Vec<Loaded>, LoadError> {
    let member = Membership::new(job.consumer.cluster().clone(), group);
    let topics = goals.keys().map(|tp| tp.topic.clone()).collect();
    member.subscribe(topics).await.map_err(|error| cause_of(error, &member))?;

    let concurrency = if job.follow { Semaphore::MAX_PERMITS } else { parallel };
    let mut run = GroupRun {
        job,
        goals,
        turns: Arc::new(Semaphore::new(concurrency)),
        running: JoinSet::new(),
        stops: BTreeMap::new(),
        complete: BTreeSet::new(),
        done: Vec::new(),
    };

    let mut assigned = member.watch();
    let mut outcome = Ok(());
    while outcome.is_ok() {
        let assignment = assigned.borrow_and_update().clone();
        for (tp, stop) in &run.stops {
            if !assignment.contains(tp) {
                stop.send_replace(true);
            }
        }
        if job.follow && assignment.iter().any(|tp| !run.goals.contains_key(tp)) {
            // The topic has grown. A follower needs no goal.
            run.goals.extend(job.partitions().await.into_iter().map(|tp| (tp, Offset::ZERO)));
        }
        // The assignment only divides the work. If two runs hold a partition, the directory's lock or the
        // manifest's compare-and-set stops one, so no record is loaded twice.
        run.begin(&assignment);
        // A partition that is being stopped is held until its last file is committed.
        let held = assignment.iter().chain(run.stops.keys()).cloned().collect();
        member.hold(held).await.map_err(|error| cause_of(error, &member))?;

        // Two runs that have each stopped before an unreadable batch would wait for each other for ever.
        let has_failed = run.done.iter().any(|loaded| loaded.unreadable.is_some());
        if !job.follow && run.running.is_empty() && (has_failed || run.is_all_loaded().await?) {
            break;
        }
        tokio::select! {
            _ = assigned.changed() => {}
            Some(ended) = run.running.join_next() => outcome = run.end(ended.map_err(std::io::Error::other)?),
            () = sleep(POLL_INTERVAL) => {}
            _ = stopped.wait_for(|stop| *stop) => break,
        }
    }

    for stop in run.stops.values() {
        stop.send_replace(true);
    }
    while let Some(ended) = run.running.join_next().await {
        outcome = outcome.and(run.end(ended.map_err(std::io::Error::other)?));
    }
    // If this fails, the group notices by the session timeout.
    let _ = timeout(LEAVE_TIMEOUT, member.leave()).await;
    outcome.map(|()| run.done)
}

/// Why a call of `member` has failed. After the member's failure, such as a missing ACL, each call only
/// returns `Closed`.
fn cause_of(error: ConsumerError, member: &Membership) -> ConsumerError {
    member.failure().cloned().unwrap_or(error)
}

impl GroupRun<'_> {
    fn begin(&mut self, assignment: &BTreeSet<TopicPartition>) {
        for tp in assignment {
            let Some(goal) = self.goals.get(tp).copied() else { continue };
            if self.stops.contains_key(tp) || self.complete.contains(tp) {
                continue;
            }

            let (stop, stopped) = watch::channel(false);
            self.stops.insert(tp.clone(), stop);
            let job = Arc::clone(self.job);
            let turns = Arc::clone(&self.turns);
            let tp = tp.clone();
            self.running.spawn(async move {
                let _turn = turns.acquire().await.expect("the semaphore is never closed");
                let outcome = drain(&job, &tp, goal, stopped).await;
                if outcome.as_ref().is_ok_and(|loaded| loaded.taken) {
                    // Its previous owner is still running, so back off.
                    sleep(POLL_INTERVAL).await;
                }
                (tp, outcome)
            });
        }
    }

    fn end(&mut self, (tp, outcome): Ended) -> Result<(), LoadError> {
        let stopped = self.stops.remove(&tp).is_some_and(|stop| *stop.borrow());
        let loaded = outcome?;
        if stopped {
            self.job.status.remove(&tp);
        }
        if !loaded.taken && !stopped {
            self.complete.insert(tp);
        }
        // A partition that another run had is tried again while it is assigned, so it is not reported.
        self.done.push(Loaded { taken: false, ..loaded });
        Ok(())
    }

    /// Whether everything before the goals is committed, by any run, unless a truncation has stopped it.
    async fn is_all_loaded(&mut self) -> Result<bool, LoadError> {
        for (tp, goal) in &self.goals {
            if self.complete.contains(tp) {
                continue;
            }
            let manifest = self.job.peek(tp).await?;
            let Some(manifest) = manifest.filter(|manifest| manifest.next() >= *goal) else {
                return Ok(false);
            };

            let truncation = self.job.find_truncation(tp, &manifest, &mut manifest.epochs()).await?;
            self.done.push(Loaded { truncation, ..Loaded::default() });
            self.complete.insert(tp.clone());
        }
        Ok(true)
    }
}
