//! Several runs as members of one consumer group: each loads the partitions that the group gives it, and takes over
//! those of a run that dies. A run ends when everything is loaded, whoever did it. Called by `mod`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{Cluster, Membership};
use loggos_protocol::ids::{Offset, TopicPartition};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::drain::{Job, Loaded};
use crate::error::LoadError;

/// How often to check whether the others have finished, and whether another run's partitions are free.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time-out of leaving the group.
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
    /// Loaded to its goal by this run.
    complete: BTreeSet<TopicPartition>,
    done: Vec<Loaded>,
}

/// Loads as a member of `group` until all of `goals` is loaded, or until it's told to stop.
pub async fn load(
    job: &Arc<Job>,
    group: &str,
    goals: BTreeMap<TopicPartition, Offset>,
    parallel: usize,
    mut stopped: watch::Receiver<bool>,
) -> Result<Vec<Loaded>, LoadError> {
    let source = job.consumer.cluster();
    let member =
        Membership::new(Cluster::with_security(source.config().clone(), source.security().clone()), group);
    member.subscribe(goals.keys().map(|place| place.topic.clone()).collect()).await?;
    let side_by_side = if job.follow { Semaphore::MAX_PERMITS } else { parallel };
    let mut run = GroupRun {
        job,
        goals,
        turns: Arc::new(Semaphore::new(side_by_side)),
        running: JoinSet::new(),
        stops: BTreeMap::new(),
        complete: BTreeSet::new(),
        done: Vec::new(),
    };
    let mut assigned = member.watch();
    let mut outcome = Ok(());
    while outcome.is_ok() {
        let mine = assigned.borrow_and_update().clone();
        run.stops.iter().filter(|(place, _)| !mine.contains(*place)).for_each(|(_, stop)| {
            stop.send_replace(true);
        });
        if job.follow && mine.iter().any(|place| !run.goals.contains_key(place)) {
            // The topic has grown. A follower needs no goal.
            run.goals.extend(job.partitions().await.into_iter().map(|place| (place, Offset::ZERO)));
        }
        run.begin(&mine);
        // A partition that is being stopped is held until its last file is committed.
        member.hold(mine.iter().chain(run.stops.keys()).cloned().collect()).await?;
        if !job.follow && run.running.is_empty() && run.is_all_loaded().await? {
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

impl GroupRun<'_> {
    fn begin(&mut self, mine: &BTreeSet<TopicPartition>) {
        for place in mine {
            let Some(goal) = self.goals.get(place).copied() else { continue };
            if self.stops.contains_key(place) || self.complete.contains(place) {
                continue;
            }
            let (stop, stopped) = watch::channel(false);
            self.stops.insert(place.clone(), stop);
            let (job, turns, place) = (Arc::clone(self.job), Arc::clone(&self.turns), place.clone());
            self.running.spawn(async move {
                let _turn = turns.acquire().await.expect("nobody closes the semaphore");
                let outcome = job.drain(&place, goal, stopped).await;
                if outcome.as_ref().is_ok_and(|loaded| loaded.taken) {
                    // Its last owner hasn't ended yet: not again at once.
                    sleep(POLL_INTERVAL).await;
                }
                (place, outcome)
            });
        }
    }

    fn end(&mut self, (place, outcome): Ended) -> Result<(), LoadError> {
        let stopped = self.stops.remove(&place).is_some_and(|stop| *stop.borrow());
        let loaded = outcome?;
        if !loaded.taken && !stopped {
            self.complete.insert(place);
        }
        self.done.push(Loaded { taken: false, ..loaded });
        Ok(())
    }

    async fn is_all_loaded(&self) -> Result<bool, LoadError> {
        for (place, goal) in &self.goals {
            if !self.complete.contains(place) && !self.job.is_loaded(place, *goal).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
