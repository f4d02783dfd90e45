//! Jobs that commit an offset once and stop. Only the limits of offsets can take theirs away.

use std::time::Duration;

use super::offsets::{commit_error, commit_request, fetch};
use super::routing::{self, Coordinator};
use super::session::{Session, Target};
use crate::oracle::NO_OFFSET;
use crate::world::{LIVENESS_TIMEOUT, World};

/// Enough that every server coordinates some.
const JOBS_AT_ONCE: usize = 12;
const OFFSET: i64 = 1;

/// The groups of the jobs that have run.
#[derive(Default)]
pub struct StoppedJobs(Vec<String>);

impl StoppedJobs {
    pub async fn run_more(&mut self, world: &World) {
        for _ in 0..JOBS_AT_ONCE {
            let group = format!("job-{}", self.0.len());
            let request = commit_request(&group, &world.plan.topics[0], 0, OFFSET);
            let mut session = Session::new(world, group.clone());
            let target = Target::Coordinator(Coordinator::Group);
            let response = session.call(target, 8, &request, |response, _| commit_error(response)).await;

            assert_eq!(response.err(), None, "the commit of {group} is refused");
            self.0.push(group);
        }
    }

    pub async fn require_offsets(&self, world: &World, event: &str) {
        for group in &self.0 {
            let fetched = world.retry(async || offset_of(world, group).await);
            let offset = world.require("a job's offset", LIVENESS_TIMEOUT, fetched).await;
            assert_eq!(offset, OFFSET, "after {event}, {group} has lost its offset");
        }
    }

    /// Requires that the offsets of the oldest jobs expire, and that a server logs each.
    pub async fn await_expiry(&self, world: &World) {
        let oldest = &self.0[..JOBS_AT_ONCE];
        for group in oldest {
            let expired = world.retry(async || (offset_of(world, group).await? == NO_OFFSET).then_some(()));
            world.require("a job's offset to expire", LIVENESS_TIMEOUT, expired).await;
        }

        world.sleep(Duration::from_secs(1)).await;
        let log = String::from_iter(world.members().into_iter().map(|host| world.take_output(host)));
        for group in oldest {
            let fields = format!("offsets=\"{},0,{OFFSET}\" group=\"{group}\"", world.plan.topics[0].name);
            assert!(log.contains(&fields), "no server has logged the expired offset of {group}");
        }
    }
}

async fn offset_of(world: &World, group: &str) -> Option<i64> {
    let mut coordinator = routing::coordinator(world, Coordinator::Group, group).await?;
    Some(fetch(&mut coordinator, group, &world.plan.topics[0], false).await?[0])
}
