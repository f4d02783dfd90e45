//! Follows the controller's moves with a progress bar, also when another broker becomes the controller. It
//! says what is in their way, and gives up when they are stuck.

use std::collections::BTreeSet;
use std::time::Duration;

use indicatif::ProgressBar;
use loggos_client::{ClientError, Cluster};
use loggos_inspect::Balancer;
use loggos_inspect::model::balance::{STALL_MS, explanations};
use loggos_planner::Cause;
use loggos_planner::messages::{Query, Status};
use loggos_runtime::telemetry::complain;
use tokio::time::{Instant, sleep};

use crate::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long no broker may respond. It outlasts the election of a controller.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long nothing may be moving or due. A restart or an election is over by then.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// An obstacle that ends sooner, such as the missing report of a new partition, is not mentioned.
const QUIET_TIME: Duration = Duration::from_secs(2);

pub struct Follower<'a> {
    cluster: &'a Cluster,
    balancer: Balancer<'a>,
    bar: ProgressBar,
    /// The bytes that the moves in progress had yet to copy at the last poll.
    missing_bytes: u64,
    /// When something was last moving or due.
    active_at: Instant,
    mentioned: BTreeSet<String>,
}

impl<'a> Follower<'a> {
    /// `balancer` has got the request, so its status reflects that. `bytes` is what is expected to be copied.
    pub fn new(cluster: &'a Cluster, balancer: Balancer<'a>, bytes: u64) -> Self {
        let bar = loggos_runtime::progress::bytes(bytes);
        Self {
            cluster,
            balancer,
            bar,
            missing_bytes: 0,
            active_at: Instant::now(),
            mentioned: BTreeSet::new(),
        }
    }

    /// Returns the first status for which `is_done` holds.
    pub async fn until(
        mut self,
        is_done: impl Fn(&Status) -> Result<bool, Failure>,
    ) -> Result<Status, Failure> {
        loop {
            let status = self.poll().await?;
            if is_done(&status)? {
                return Ok(status);
            }

            if status.moving_count + status.due_count > 0 {
                self.active_at = Instant::now();
            }
            if self.active_at.elapsed() > IDLE_TIMEOUT || status.stalled_ms > STALL_MS {
                let message = "the moves make no progress. The controller goes on when it can; see `loggos balance \
                               status`, and repeat this command then";
                return Err(Failure::Listed(message.to_owned(), explanations(&status)));
            }

            self.draw(&status);
            self.mention_obstacles(&status);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll(&mut self) -> Result<Status, ClientError> {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        loop {
            match self.balancer.require_status(Query::default()).await {
                Ok(status) => return Ok(status),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => tracing::debug!(%error, "can't read the balancer's status; retrying"),
            }

            sleep(POLL_INTERVAL).await;
            if let Ok(balancer) = Balancer::of_controller(self.cluster).await {
                self.balancer = balancer;
            }
        }
    }

    /// Moves begin a few at a time, so the bar advances whenever the missing bytes shrink.
    fn draw(&mut self, status: &Status) {
        self.bar.inc(self.missing_bytes.saturating_sub(status.missing_bytes));
        self.missing_bytes = status.missing_bytes;

        let least_total = self.bar.position().saturating_add(status.missing_bytes);
        self.bar.set_length(self.bar.length().unwrap_or(0).max(least_total));
        self.bar.set_message(format!("({} moving)", status.moving_count));
    }

    fn mention_obstacles(&mut self, status: &Status) {
        let is_stuck =
            self.active_at.elapsed() > QUIET_TIME || u128::from(status.stalled_ms) > QUIET_TIME.as_millis();
        if !is_stuck {
            return;
        }

        let obstacles = status.obstacles.iter().filter(|obstacle| obstacle.cause != Cause::Pinned);
        for sentence in obstacles.map(ToString::to_string) {
            if self.mentioned.insert(sentence.clone()) {
                self.bar.suspend(|| complain(&sentence));
            }
        }
    }
}
