//! Reports partition health as metrics and as messages for operators, above all the partitions without a
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, TopicPartition};
use loggos_protocol::kafka::disk_health::DiskState;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::TopicConfig;
use crate::log_dirs::LogDirs;
use crate::metadata::{ClusterView, Metadata, PartitionView, TopicView};
use crate::partition::ReplicaManager;
use crate::partition::changes::ChangedTopic;
use crate::stats::StatsCollector;

loggos_metrics::declare! {
    PARTITIONS: Gauge(Count) = "loggos_partitions",
        "Partitions by state: those that this broker leads, to be summed; no_leader are the cluster's, of \
         which each broker reports";
    QUORUM: Gauge(Number) = "loggos_broker_quorum",
        "1 while this broker reaches a quorum of the coordination servers";
    BROKERS_LIVE: Gauge(Count) = "loggos_brokers_live", "Brokers that are registered in the cluster";
    BROKERS_EXPECTED: Gauge(Count) = "loggos_brokers_expected", "Brokers that are registered or hold replicas";
}

/// How often the gauges are set while the cluster metadata doesn't change.
const INTERVAL: Duration = Duration::from_secs(5);
/// The shortest pause between a metadata change and recounting the partitions, since more changes usually
/// follow from elections.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// The pause after a metadata change is this many times as long as counting the partitions took, so that
/// counting doesn't slow down elections.
const REST_FACTOR: u32 = 30;
/// The most partitions that a message names.
const NAMED_MAX: usize = 5;

/// The cluster's problems, as seen by the broker that was started last in this process.
static PROBLEMS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Messages about the cluster's problems that don't keep this broker from serving.
pub fn problems() -> Vec<String> {
    PROBLEMS.lock().clone()
}

/// The numbers of partitions in each state, for the metrics. Counts such as `under_replicated` cover only the
/// partitions that this broker leads, so that their sum over all brokers is the cluster's count.
#[derive(Debug, Default, PartialEq, Eq)]
struct PartitionStateCounts {
    led: usize,
    hosted: usize,
    under_replicated: usize,
    under_min_isr: usize,
    reassigning: usize,
    not_preferred: usize,
    /// This broker's replicas that are outside the ISR. Excludes replicas that a reassignment is adding,
    /// which never were in sync, and replicas without a leader, which can't catch up.
    out_of_sync: BTreeSet<TopicPartition>,
    /// The leaderless partitions of the whole cluster, each with the brokers that would have to return.
    no_leader: BTreeMap<TopicPartition, BTreeSet<BrokerId>>,
}

impl PartitionStateCounts {
    /// Updates broker `me`'s partition counts incrementally. They were computed for the metadata `before`,
    /// and are changed to match `view`. `min_isr` gives a topic's `min.insync.replicas`, and must be the same
    /// function that `before` was counted with.
    fn update(
        &mut self,
        before: &ClusterView,
        view: &ClusterView,
        me: BrokerId,
        min_isr: impl Fn(&TopicView) -> usize,
    ) {
        // If the set of live brokers has changed, recount everything, because the counts of unchanged topics
        // are stale too.
        let empty = ClusterView::default();
        let before = if before.brokers.keys().eq(view.brokers.keys()) {
            before
        } else {
            *self = Self::default();
            &empty
        };

        for change in view.unmarked_topic_changes(before) {
            let sides = [(change.before, change.after, false), (change.after, change.before, true)];
            for (topic, other, is_added) in sides {
                let Some(topic) = topic else { continue };
                let partitions = match other {
                    Some(other) if other.configs == topic.configs => topic.partitions_unlike(other),
                    _ => topic.partitions.iter().collect(),
                };
                self.count(view, me, &ChangedTopic { topic, partitions }, min_isr(topic), is_added);
            }
        }
    }

    /// Adds a topic's changed partitions to the counts, or subtracts them if `is_added` is false.
    fn count(
        &mut self,
        view: &ClusterView,
        me: BrokerId,
        changed: &ChangedTopic<'_>,
        min_isr: usize,
        is_added: bool,
    ) {
        let step = |count: &mut usize, applies: bool| {
            *count = if is_added { *count + usize::from(applies) } else { *count - usize::from(applies) };
        };
        for &(id, partition) in &changed.partitions {
            step(&mut self.hosted, partition.replicas.contains(&me));
            let key = || TopicPartition { topic: changed.topic.name.clone(), partition: *id };
            if !view.brokers.contains_key(&partition.leader) {
                self.no_leader.remove(&key());
                if is_added {
                    self.no_leader.insert(key(), awaited(view, partition));
                }
            } else if partition.leader == me {
                step(&mut self.led, true);
                // As in Kafka, a replica that a reassignment is adding doesn't make the partition
                // under-replicated.
                step(&mut self.under_replicated, partition.isr.len() < partition.replication_factor());
                step(
                    &mut self.under_min_isr,
                    partition.isr.len() < min_isr.min(partition.replication_factor()),
                );
                step(&mut self.reassigning, partition.is_reassigning());
                step(&mut self.not_preferred, partition.replicas.first() != Some(&me));
            } else if partition.replicas.contains(&me)
                && !partition.isr.contains(&me)
                && !partition.adding.contains(&me)
            {
                self.out_of_sync.remove(&key());
                if is_added {
                    self.out_of_sync.insert(key());
                }
            }
        }
    }
}

/// The brokers that a leaderless partition waits for: those in the ISR or ELR that are offline, and those
/// that have come back without the data directory that had the partition's records.
fn awaited(view: &ClusterView, partition: &PartitionView) -> BTreeSet<BrokerId> {
    let candidates = partition.isr.iter().chain(&partition.elr.replicas);
    let offline = candidates.filter(|broker| !view.brokers.contains_key(broker));
    offline.chain(partition.awaited.keys()).copied().collect()
}

/// Formats the first few partitions by name, followed by the number of the others.
pub(crate) fn list<'a>(partitions: impl ExactSizeIterator<Item = &'a TopicPartition>) -> String {
    let more = (partitions.len() > NAMED_MAX).then(|| format!("{} more", partitions.len() - NAMED_MAX));
    partitions.take(NAMED_MAX).map(ToString::to_string).chain(more).collect::<Vec<_>>().join(", ")
}

/// The message that names the partitions without a leader, and the remedy.
fn leaderless_message(no_leader: &BTreeMap<TopicPartition, BTreeSet<BrokerId>>) -> Option<String> {
    let count = no_leader.len();
    let offline: BTreeSet<BrokerId> = no_leader.values().flatten().copied().collect();
    let offline: Vec<String> = offline.iter().map(ToString::to_string).collect();
    let (noun, verb) = if count == 1 { ("partition", "has") } else { ("partitions", "have") };
    let remedy = match offline.as_slice() {
        [] => "they get one as soon as the controller can write to the registry, and a broker can \
               open their logs"
            .to_owned(),
        [one] => format!("start broker {one} again, on the data directory that has their records"),
        several => format!(
            "start brokers {} again, on the data directories that have their records",
            several.join(", ")
        ),
    };
    (count > 0).then(|| format!("{count} {noun} {verb} no leader ({}): {remedy}", list(no_leader.keys())))
}

/// A message for each failing link between brokers, up to `NAMED_MAX`.
fn failing_links(view: &ClusterView) -> Vec<String> {
    let failing = view.bad_links().into_iter().filter(|link| link.is_failing);
    failing.take(NAMED_MAX).map(|link| format!("{link}: check the network between the two")).collect()
}

/// A message if another broker advertises the same address as this broker, so that clients reach only one of
/// the two.
fn shared_address(view: &ClusterView, me: BrokerId) -> Option<String> {
    let own = view.brokers.get(&me)?;
    let (other, _) = view
        .brokers
        .iter()
        .find(|(id, other)| **id != me && (&other.host, other.port) == (&own.host, own.port))?;
    Some(format!(
        "brokers {me} and {other} advertise the same address, {}:{}: give each an --advertise of its own",
        own.host, own.port
    ))
}

/// Whether a broker's replicas are in sync, so that a rolling restart may go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaSync {
    /// The broker is starting, or is not registered.
    Unknown,
    /// This many logs, whose recovery was deferred at startup, are not served yet.
    Recovering(usize),
    /// Some replicas are outside the ISR of a partition that has a leader.
    Behind {
        count: usize,
        partitions: String,
    },
    InSync,
}

/// Sets the gauges and `sync`, and logs partitions without a leader, until the broker stops.
pub async fn run(
    me: BrokerId,
    metadata: Metadata,
    table: Arc<ReplicaManager>,
    facts: Arc<StatsCollector>,
    sync: watch::Sender<ReplicaSync>,
) {
    let mut views = metadata.changes();
    let mut logged: Option<String> = None;
    let mut before: Option<String> = None;
    let mut states = PartitionStateCounts::default();
    let mut counted = Arc::<ClusterView>::default();
    let mut configs = table.configs();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        // Recount from scratch after a change of the broker's configs. An incremental update subtracts a
        // topic's old counts, which is right only with the `min.insync.replicas` that they were computed
        // with.
        if !Arc::ptr_eq(&configs, &table.configs()) {
            states = PartitionStateCounts::default();
            counted = Arc::default();
            configs = table.configs();
        }

        let min_isr = |topic: &TopicView| TopicConfig::new(&topic.configs, &configs).min_insync_replicas;
        let began = Instant::now();
        states.update(&counted, &view, me, min_isr);
        let pause = (began.elapsed() * REST_FACTOR).clamp(DEBOUNCE, INTERVAL / 2);

        set_gauges(&states, &view, facts.has_quorum());
        let deferred = table.dirs().deferred_count();
        PARTITIONS.with([("state", "recovering")]).set(deferred as f64);
        let recovering =
            (deferred > 0).then(|| format!("broker {me} has yet to recover {deferred} of its logs"));
        sync.send_replace(match states.out_of_sync.len() {
            _ if !view.brokers.contains_key(&me) => ReplicaSync::Unknown,
            _ if deferred > 0 => ReplicaSync::Recovering(deferred),
            0 => ReplicaSync::InSync,
            count => ReplicaSync::Behind { count, partitions: list(states.out_of_sync.iter()) },
        });

        let leaderless = leaderless_message(&states.no_leader);
        let disks = disk_problems(me, table.dirs());
        let shared = shared_address(&view, me);
        if let Some(message) = shared.as_ref().filter(|message| !PROBLEMS.lock().contains(message)) {
            tracing::warn!("{message}");
        }
        let links = failing_links(&view);
        *PROBLEMS.lock() =
            leaderless.iter().cloned().chain(disks).chain(links).chain(shared).chain(recovering).collect();

        // Log a change in the leaderless partitions only if two checks in a row agree, so that partitions in
        // the middle of an ordinary election aren't reported.
        if leaderless == before && leaderless != logged {
            match &leaderless {
                Some(message) => tracing::warn!("{message}"),
                None => tracing::info!("all partitions have a leader again"),
            }
            logged.clone_from(&leaderless);
        }
        before = leaderless;
        counted = view;

        tokio::select! {
            changed = views.changed() => {
                if changed.is_err() {
                    return;
                }
                tokio::time::sleep(pause).await;
            }
            () = tokio::time::sleep(if deferred > 0 { DEBOUNCE } else { INTERVAL }) => {}
        }
    }
}

fn set_gauges(states: &PartitionStateCounts, view: &ClusterView, has_quorum: bool) {
    // Without a quorum, the metadata is stale and would falsely show a healthy cluster. A gauge set to NaN is
    // left out of the metrics.
    let if_current = |count: usize| if has_quorum { count as f64 } else { f64::NAN };
    for (state, count) in [
        ("led", states.led as f64),
        ("kept", states.hosted as f64),
        ("under_replicated", if_current(states.under_replicated)),
        ("under_min_isr", if_current(states.under_min_isr)),
        ("moving", states.reassigning as f64),
        ("not_preferred", states.not_preferred as f64),
        ("no_leader", if_current(states.no_leader.len())),
    ] {
        PARTITIONS.with([("state", state)]).set(count);
    }
    QUORUM.set(f64::from(u8::from(has_quorum)));
    let absent = view.replica_counts.keys().filter(|id| !view.brokers.contains_key(id)).count();
    BROKERS_LIVE.set(if_current(view.brokers.len()));
    BROKERS_EXPECTED.set(if_current(view.brokers.len() + absent));
}

/// Messages about disk problems that don't keep the broker from being ready.
fn disk_problems(me: BrokerId, dirs: &LogDirs) -> Vec<String> {
    let mut problems = Vec::new();
    for dir in &dirs.open {
        let health = dir.health.borrow();
        if health.state == DiskState::Slow {
            problems.push(format!("the disk of broker {me} is slow: {}", health.cause));
        } else if health.state.is_sick() && dirs.are_several() {
            problems.push(format!("a log directory of broker {me} is {}", health.state.name()));
        }
    }
    problems.extend(dirs.offline.iter().map(|_| format!("a log directory of broker {me} is offline")));
    problems
}

#[cfg(test)]
pub(crate) mod tests {
    use loggos_protocol::ids::{BrokerEpoch, PartitionId};
    use loggos_protocol::ids::{TopicId, TopicName};

    use super::*;
    use crate::config::Configs;
    use crate::metadata::BrokerView;

    fn ids(raw: &[i32]) -> Vec<BrokerId> {
        raw.iter().copied().map(BrokerId::new).collect()
    }

    pub(crate) fn view(live: &[i32], partitions: &[(i32, &[i32], &[i32])]) -> ClusterView {
        let broker = |id| {
            let host = "h".to_owned();
            let replication = "h:9092".to_owned();
            let epoch = BrokerEpoch::new(1);
            (
                id,
                BrokerView {
                    endpoints: Default::default(),
                    host,
                    port: 9092,
                    replication,
                    rack: None,
                    features: Default::default(),
                    epoch,
                    continues: None,
                    incarnation_count: 1,
                    incarnations: Vec::new(),
                },
            )
        };
        let name = TopicName::new("pay");
        let partitions = partitions.iter().zip(0..).map(|((leader, replicas, isr), id)| {
            let leader = BrokerId::new(*leader);
            let replicas = ids(replicas);
            let isr = ids(isr);
            (PartitionId::new(id), PartitionView { leader, replicas, isr, ..PartitionView::default() })
        });
        let topic = TopicView {
            name: name.clone(),
            id: TopicId::NONE,
            configs: Configs::new(),
            partitions: partitions.collect(),
            placement: Default::default(),
            version: 0,
        };
        let mut view =
            ClusterView { brokers: ids(live).into_iter().map(broker).collect(), ..ClusterView::default() };
        view.set_topic(&name, Some(topic));
        view
    }

    fn states(view: &ClusterView) -> PartitionStateCounts {
        let mut states = PartitionStateCounts::default();
        states.update(&ClusterView::default(), view, BrokerId::new(1), |_| 2);
        states
    }

    #[test]
    fn an_update_gives_the_same_counts_as_a_recount_and_skips_unchanged_topics() {
        let partitions: [(i32, &[i32], &[i32]); 3] =
            [(-1, &[3], &[3]), (1, &[2, 1], &[1]), (2, &[2, 1], &[2])];
        let views = [
            view(&[1, 2], &partitions),
            view(&[1, 2], &partitions[1..]),
            view(&[1, 2], &[partitions[0], (2, &[2, 1], &[2]), partitions[2]]),
            view(&[1, 2], &[(1, &[1, 3], &[1]), partitions[1], (3, &[3, 1], &[3, 1])]),
            view(&[1], &partitions),
            ClusterView { deletions: [TopicName::new("pay")].into(), ..view(&[1, 2], &partitions) },
        ];
        for (before, after) in views.iter().flat_map(|before| views.iter().map(move |after| (before, after)))
        {
            let mut updated = states(before);
            updated.update(before, after, BrokerId::new(1), |_| 2);
            updated.update(after, after, BrokerId::new(1), |topic| panic!("{} is visited", topic.name));
            assert_eq!(updated, states(after));
        }
    }

    #[test]
    fn a_partition_that_moves_is_not_under_replicated() {
        let mut view = view(&[1, 2, 3], &[(1, &[1, 3, 2], &[1, 2])]);
        let topic = Arc::make_mut(&mut view.topics[&TopicName::new("pay")]);
        let moving = &mut topic.partitions[&loggos_protocol::ids::PartitionId::new(0)];
        moving.adding = ids(&[3]);
        moving.removing = ids(&[2]);

        let states = states(&view);
        assert_eq!((states.reassigning, states.under_replicated), (1, 0));
    }

    #[test]
    fn two_brokers_at_one_address_are_named() {
        assert_eq!(shared_address(&view(&[1], &[]), BrokerId::new(1)), None);
        let message = shared_address(&view(&[1, 2], &[]), BrokerId::new(1)).expect("both are at h:9092");
        assert!(message.starts_with("brokers 1 and 2 advertise the same address, h:9092"), "{message}");
    }

    #[test]
    fn a_replica_is_out_of_sync_only_where_it_can_rejoin_the_isr() {
        let partitions: [(i32, &[i32], &[i32]); 6] = [
            (2, &[2, 1], &[2]),
            (2, &[2, 1, 3], &[2, 1]),
            (2, &[2, 3], &[2]),
            (-1, &[3, 1], &[3]),
            (3, &[3, 1], &[3]),
            (2, &[2, 1], &[2]),
        ];
        let mut view = view(&[1, 2], &partitions);
        let topic = Arc::make_mut(&mut view.topics[&TopicName::new("pay")]);
        let last = *topic.partitions.keys().next_back().expect("a partition");
        topic.partitions[&last].adding = ids(&[1]);
        assert_eq!(list(states(&view).out_of_sync.iter()), "pay-0");
    }

    #[test]
    fn an_offline_broker_leaves_its_unreplicated_partitions_leaderless() {
        let partitions: [(i32, &[i32], &[i32]); 4] =
            [(-1, &[2], &[2]), (1, &[1], &[1]), (1, &[2, 1], &[1]), (2, &[2, 1], &[2])];
        let view = view(&[1], &partitions);
        let states = states(&view);
        assert_eq!((states.led, states.hosted, states.under_replicated), (2, 3, 1));
        assert_eq!(Vec::from_iter(view.replica_counts.into_keys()), ids(&[1, 2]));
        assert_eq!((states.under_min_isr, states.not_preferred), (1, 1));
        let message = leaderless_message(&states.no_leader).expect("two have none");
        assert_eq!(
            message,
            "2 partitions have no leader (pay-0, pay-3): start broker 2 again, on the data directory that has their records"
        );
        assert_eq!(leaderless_message(&BTreeMap::new()), None);
    }
}
