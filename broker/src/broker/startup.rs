//! Starts a broker in order: it reads its configs, joins the cluster, starts its tasks and serves once ready.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_registry::clock;
use loggos_trust::Trust;
use tokio::sync::{oneshot, watch};

use super::BrokerHandle;
use super::startup_configs::{log_options, read_authentication, read_configs};
use super::wiring::{BrokerComponents, start_monitoring, start_watchdogs};
use crate::balancer::Balancer;
use crate::blocking::blocking_if;
use crate::controller::Admin;
use crate::dialer::Dialer;
use crate::error::BrokerError;
use crate::lifecycle::directories::OpenedDirectories;
use crate::lifecycle::hung_disks::hang_timeout;
use crate::lifecycle::join::{self, ClusterMembership, StartupContext};
use crate::metadata::{ClusterView, Metadata};
use crate::options::BrokerOptions;
use crate::partition::ReplicaManager;
use crate::security::{Security, SecurityConfig};
use crate::server::{BoundListeners, DescriptorBudget};
use crate::tasks::SupervisedTasks;
use crate::transaction::BrokerConnectionPool;
use crate::{clock_skew, security_policy};

/// How long startup waits for each of these: the leader elections, the opening of the logs, and the lease
/// (the coordinator's first confirmation of this broker's session).
const READY_DEADLINE: Duration = Duration::from_secs(10);
/// The interval at which startup checks whether the broker has its lease, the coordinator's confirmation of
/// its session, without which it doesn't act as a leader.
const LEASE_PAUSE: Duration = Duration::from_millis(1);

pub(super) async fn start(
    options: BrokerOptions,
    trust: Trust,
    mut tasks: SupervisedTasks,
) -> Result<BrokerHandle, BrokerError> {
    // Validate the options and bind the ports first, so that a wrong option or a taken port fails the start
    // before any log is touched.
    let configs = read_configs(&options)?;
    let store = options.store()?;
    let mut listeners = options.listeners()?;
    let (settings, credentials) = read_authentication(&options, &configs, &listeners, &trust)?;
    let security = SecurityConfig::read(&configs, &listeners, &trust)?;
    let sockets = BoundListeners::bind(&mut listeners)?;
    let address = listeners[0].listen;
    let configs = configs.with_addresses(address, &options.coordinator, options.session_timeout);
    let descriptors = DescriptorBudget::of_process(&options);
    let log_options = log_options(&configs, descriptors, options.log_dirs.len());

    let hang_timeout = hang_timeout(configs.loggos_disk_timeout);
    let token_digest = credentials.token_digest();
    let startup = StartupContext {
        options: &options,
        trust: &trust,
        listeners: &listeners,
        token_digest,
        log_options,
        hang_timeout,
    };
    let (OpenedDirectories { dirs, unfinished_moves }, registry, joined) =
        join::join(&startup, security_policy::connect(&options, &trust)).await?;
    let ClusterMembership { registration, registered, epoch, session, metadata, balance_default } = joined;
    let me = registration.identity.broker_id;
    // Apply the cluster's dynamic configs before any task starts, so that no task sees this broker's own
    // topic defaults instead of the cluster's.
    let configs = metadata.view().broker_config(me, &balance_default.apply_to(configs).sources().startup);
    dirs.warn_of_unknown(&configs.cordoned_log_dirs);

    // Load the ACLs and other security state from the registry, with retries. If the broker's session expires
    // meanwhile, that needs no handling here: the task that `start_membership` spawns registers the broker
    // again, as after any later expiry.
    let read_security = || Security::start(me, registry.clone(), security.clone(), trust.clone()).err_into();
    let (security, securing) = join::retrying(&startup, &registry, read_security).await?;
    let admin = Admin::new(me, registry.clone(), metadata.clone(), configs.sources().startup.clone())
        .with_declared_topics(options.declared_topics.clone());
    tasks.spawn_finite("declared-topics", admin.clone().publish_declared_topics());
    let dialer = Dialer::new(me, metadata.clone(), trust.clone(), credentials);
    let peers = BrokerConnectionPool::new(dialer.clone(), metadata.clone());
    let balancer = Arc::new(Balancer::new(
        me,
        registry.clone(),
        metadata.clone(),
        admin.clone(),
        peers,
        balance_default,
    ));

    let table = Arc::new(ReplicaManager::new(me, dirs, configs, epoch));
    for (dir, moves) in table.dirs().open.iter().zip(unfinished_moves) {
        dir.run_blocking_with(|work| blocking_if(true, work));
        moves.into_iter().for_each(|key| table.request_move(key, dir));
    }
    let (watchdogs, connections) = start_watchdogs(&table)?;
    let wiring = BrokerComponents { me, trust, registry, metadata, admin, balancer, dialer, security, table };

    let controlling = wiring.start_membership(&mut tasks, registration, session);
    tasks.spawn("security", securing);
    let authentication = wiring.start_authentication(&mut tasks, settings, &options);
    wiring.start_disk_health(&mut tasks, &watchdogs);
    let repaired = wiring.await_repairs(&mut tasks, &options, log_options);
    wiring.start_replicas(&mut tasks, options.session_timeout);
    let tier = wiring.start_tier(&mut tasks, store, &options);
    tokio::join!(await_ready(&wiring.metadata, &wiring.table, me, epoch), clock_skew::await_first());
    let context =
        wiring.start_coordinators(&mut tasks, tier, listeners, authentication.clone(), options).await;

    let (stop, stopping) = watch::channel(false);
    let serving = sockets.serve(context.clone(), &authentication, descriptors, &connections, &stopping)?;
    let (has_served, served) = oneshot::channel();
    tasks.spawn("listeners", serving.map(|()| has_served.send(()).unwrap_or_default()));
    tasks.spawn("links", crate::links::task(&context, stopping.clone()));
    let replica_sync = start_monitoring(&mut tasks, &context);

    tracing::info!(broker = %me, %address, "broker started");
    Ok(BrokerHandle {
        tasks,
        context,
        registered,
        authentication,
        watchdogs,
        repaired,
        replica_sync,
        stop,
        served,
        controlling,
    })
}

/// Waits until the broker is ready for clients: the controller has held new elections for the partitions that
/// this broker led before its restart, the replicas are open, and the coordinator has confirmed the broker's
/// session. After a timeout, the broker starts anyway.
async fn await_ready(metadata: &Metadata, table: &ReplicaManager, me: BrokerId, epoch: BrokerEpoch) {
    let is_ready = |view: &ClusterView| {
        let leads_since = view.leads_since(me, epoch);
        view.controller.is_some()
            && view.brokers.contains_key(&me)
            && view
                .topics
                .values()
                .flat_map(|topic| topic.partitions.values())
                .all(|partition| partition.leader != me || !partition.is_older_than(leads_since))
    };
    let Some(view) = metadata.wait_for(READY_DEADLINE, is_ready).await else {
        tracing::warn!("timed out waiting for leader elections; serving the partitions that have a leader");
        return;
    };

    let mut applied = table.applied();
    let applied = applied.wait_for(|version| *version >= view.version);
    if tokio::time::timeout(READY_DEADLINE, applied).await.is_err() {
        tracing::warn!("timed out opening partitions; serving those that are open");
    }

    let leased = tokio::time::timeout(READY_DEADLINE, async {
        while !table.lease().holds(clock::moment()) {
            tokio::time::sleep(LEASE_PAUSE).await;
        }
    });
    if leased.await.is_err() {
        tracing::warn!("the coordinator doesn't respond; this broker leads no partition until it does");
    }
}
