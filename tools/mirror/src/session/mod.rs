//! Mirrors one source. Beside the copier, a pass every few seconds brings the target in step with the source.
//! It stores no position, because the target's ends show the progress.
//!
//! | file | what it does |
//! |---|---|
//! | `pass` | topics, partitions, log starts, origins and groups |
//! | `verdict` | the report, and whether a run with `once` is over |

mod pass;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{
    Admin, ClientError, Cluster, ClusterConfig, ConsumerConfig, Isolation, Membership, SimpleConsumer,
};
use loggos_limits::Backoff;
use loggos_protocol::ids::{TopicName, TopicPartition};
use loggos_runtime::client_config::Target;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::verdict::Activity;
use crate::compare::Comparer;
use crate::copier::{Copier, PartitionCopy};
use crate::error::{MirrorError, SourceError, Trouble};
use crate::partition::Partition;
use crate::report::Report;
use crate::settings::ASSIGNED;
use crate::shape::Gaps;
use crate::spec::Source;
use crate::topic::Topic;

/// The time between passes, and its bounds while something fails.
const REFRESH: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::from_millis(25, 1_000);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// With `once`, being blocked for so long ends the run.
const ONCE_TIMEOUT: Duration = Duration::from_secs(15);
const FETCH_BYTES: usize = 16 << 20;

struct Session<'a> {
    source: &'a Source,
    from: Cluster,
    to: Cluster,
    member: Option<&'a Membership>,
    copier: &'a Copier,
    comparer: Arc<Comparer>,
    progress: &'a watch::Sender<Report>,
    topics: BTreeMap<TopicName, Topic>,
    partitions: BTreeMap<TopicPartition, Partition>,
    /// How the target takes gaps with given offsets, and when that was read.
    gaps: Option<(Gaps, Instant)>,
    takes_markers: bool,
    /// The running searches for missed deletions.
    scans: JoinSet<(TopicPartition, Result<(), Trouble>)>,
    /// Why the last pass failed, and why it did for single groups.
    error: Option<ClientError>,
    group_errors: BTreeMap<String, ClientError>,
    /// With `once`, the share groups that the user has asked for by name.
    named_share_groups: BTreeSet<String>,
    /// Whether the source was asked if it hides `_schemas` from the user.
    has_checked_schema_rights: bool,
    /// The warnings that were logged, and since when each problem exists unless it was logged.
    warned: BTreeSet<String>,
    problems: BTreeMap<String, Option<Instant>>,
    /// The copier's partitions as of the last look.
    copies: BTreeMap<TopicPartition, PartitionCopy>,
}

/// Mirrors until it is stopped, or with `once` to the end.
pub async fn run(
    source: Source,
    stop: watch::Receiver<bool>,
    progress: watch::Sender<Report>,
) -> Result<Report, MirrorError> {
    let cluster = |side: &Target| {
        let config = ClusterConfig { auto_create_topics: false, ..side.cluster.clone() };
        Cluster::with_security(config, side.security.clone())
    };
    let from = cluster(&source.spec.from);
    let to = cluster(&source.spec.to);
    let member = source.member_group.as_deref().map(|group| Membership::new(to.clone(), group));
    let reading = ConsumerConfig {
        isolation: Isolation::ReadCommitted,
        max_bytes: FETCH_BYTES,
        ..ConsumerConfig::default()
    };
    let copier = Copier::new(SimpleConsumer::with_cluster(from.clone(), reading), to.clone());

    let mut session = Session {
        source: &source,
        from,
        to,
        member: member.as_ref(),
        copier: &copier,
        comparer: Arc::new(Comparer::new(&source.spec.from, &source.spec.to)),
        progress: &progress,
        topics: BTreeMap::new(),
        partitions: BTreeMap::new(),
        gaps: None,
        takes_markers: true,
        scans: JoinSet::new(),
        error: None,
        group_errors: BTreeMap::new(),
        named_share_groups: BTreeSet::new(),
        has_checked_schema_rights: false,
        warned: BTreeSet::new(),
        problems: BTreeMap::new(),
        copies: BTreeMap::new(),
    };

    let outcome = tokio::select! {
        outcome = session.run(stop) => outcome,
        never = copier.run() => match never {},
    };

    drop(session);
    if let Some(member) = member {
        // If this fails, the group notices by the session timeout.
        let _ = timeout(LEAVE_TIMEOUT, member.leave()).await;
    }
    outcome.map_err(|error| MirrorError::Source { name: source.name, source: error.into() })
}

impl Session<'_> {
    async fn run(&mut self, mut stop: watch::Receiver<bool>) -> Result<Report, SourceError> {
        let stopped = async { drop(stop.wait_for(|stop| *stop).await) };
        let outcome = tokio::select! {
            outcome = self.passes() => outcome,
            () = stopped => Ok(None),
        };
        let outcome = outcome.map(|report| {
            report.unwrap_or_else(|| {
                self.learn();
                let mut report = self.log_problems();
                if self.source.spec.once {
                    report.error = Some(format!("{}: stopped before the end", self.source.name));
                }
                report
            })
        });

        self.copier.release(&Vec::from_iter(self.copier.copies().into_keys())).await;
        // Topics that were fenced only for this run go back to their producers.
        let admin = Admin::new(self.to.clone());
        let mut failures = Vec::new();
        for topic in self.topics.values().filter(|topic| topic.run.is_borrowed) {
            failures.extend(topic.set_offsets(&admin, ASSIGNED).await.err());
        }

        let mut report = outcome?;
        report.error = report.error.or(failures.first().map(ToString::to_string));
        self.progress.send_replace(report.clone());
        Ok(report)
    }

    /// Returns only with `once`, or with an error that no retry cures.
    async fn passes(&mut self) -> Result<Option<Report>, SourceError> {
        let began = Instant::now();
        let once = self.source.spec.once;
        let mut assigned = self.member.map(Membership::watch);
        // Since when nothing has moved, with the sum of the copies' ends.
        let mut blocked = None::<(Instant, i128)>;
        let mut backoff = Duration::ZERO;
        loop {
            if let Some(assigned) = &mut assigned {
                assigned.mark_unchanged();
            }
            self.error = match self.pass().await {
                Err(SourceError::Client(error)) if !(once && error.is_login_failure()) => Some(error),
                outcome => outcome.map(|()| None)?,
            };

            let Activity { is_working, is_waiting, awaits_others } = self.activity();
            let report = self.publish();
            let progress = self.partitions.values().map(|one| i128::from(one.mirrored_to.raw())).sum();
            blocked = blocked.filter(|(_, then)| *then == progress);
            let (since, _) = *blocked.get_or_insert((Instant::now(), progress));

            // A member may not have got its partitions yet.
            let awaits_others = self.member.is_some() && (awaits_others || began.elapsed() < REFRESH);
            let has_failed = report.problems().next().is_some();
            let is_idle = !is_working && (!is_waiting || since.elapsed() >= ONCE_TIMEOUT);
            if once && is_idle && (has_failed || !awaits_others) {
                return match self.error.take() {
                    Some(error) => Err(error.into()),
                    None => Ok(Some(report)),
                };
            }

            if is_working || !is_waiting {
                blocked = None;
            }
            backoff = if is_waiting { BACKOFF.after(backoff) } else { Duration::ZERO };
            let has_padding = self.partitions.values().any(|one| one.padded_to.raw() > 0);
            let pause = match backoff {
                Duration::ZERO if has_padding || (once && !is_working) => BACKOFF.max,
                Duration::ZERO => REFRESH,
                backoff => backoff,
            };
            let next = Instant::now() + pause;
            sleep(backoff).await;
            self.wait(next, assigned.as_mut()).await;
        }
    }

    /// Reports progress until `next`, or until a pass is needed earlier.
    async fn wait(
        &mut self,
        next: Instant,
        mut assigned: Option<&mut watch::Receiver<BTreeSet<TopicPartition>>>,
    ) {
        loop {
            let moved = async { assigned.as_mut()?.changed().await.ok() };
            tokio::select! {
                biased;
                Some(Ok((source_tp, outcome))) = self.scans.join_next() => {
                    if let Some(partition) = self.partitions.get_mut(&source_tp).filter(|one| one.is_scanning) {
                        partition.scanned(outcome);
                    }
                    if self.source.spec.once && self.scans.is_empty() {
                        return;
                    }
                }
                () = sleep_until(next) => return,
                () = self.copier.attention.notified() => return,
                Some(()) = moved => return,
                () = sleep(REPORT_INTERVAL) => {
                    self.learn();
                    self.publish();
                }
            }
        }
    }

    fn warn_once(&mut self, warning: String) {
        if !self.warned.contains(&warning) {
            tracing::warn!(source = self.source.name, "{warning}");
            self.warned.insert(warning);
        }
    }
}
