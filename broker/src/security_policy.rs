//! Connects a broker to the registry, and follows the cluster's security mode and secret.
//!
//! The mode and the secret form the *policy*. If a coordinator runs in the broker's process (a combined
//! server), that coordinator applies the policy. A standalone broker reads the policy from the registry.
//! Either way, the broker writes the epoch (version) of its policy to the registry, so that `loggos security`
//! can wait until all brokers have applied a change.

use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path::BROKER_IDS;
use loggos_protocol::registry::policy_path::POLICY;
use loggos_registry::{Registry, RegistryError, RegistrySecurity, SessionOptions, Znode};
use loggos_trust::{Mode, OpenClusterError, Policy, Trust};

use crate::error::BrokerError;
use crate::options::BrokerOptions;
use crate::tasks;

const INTERVAL: Duration = Duration::from_millis(500);
/// The pause before the broker tries again to apply the cluster's security policy, after an error that
/// reconnecting to the registry doesn't fix.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// How long a broker waits for a registry session if a coordinator runs in its own process. The wait is long
/// because that coordinator's address can't be wrong, and the coordinator doesn't respond while it catches
/// up, for example after rejoining the ensemble.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a broker without a coordinator in its own process keeps retrying, while the coordinator is
/// reachable but new sessions fail.
const STANDALONE_TIMEOUT: Duration = Duration::from_secs(60);

async fn open_session(
    ensemble: &str,
    session: SessionOptions,
    is_standalone: bool,
) -> Result<Registry, RegistryError> {
    let deadline = Instant::now() + if is_standalone { STANDALONE_TIMEOUT } else { CATCH_UP_TIMEOUT };
    loop {
        let ensemble = ensemble.to_owned();
        let session = session.clone();
        let connecting = Box::pin(async move { Registry::connect_with(&ensemble, session).await });

        match loggos_scheduler::on_coordination_thread(connecting).await {
            // Don't retry: `--coordinator` may be wrong, and the attempt has already waited for a response.
            Err(error @ RegistryError::Unreachable { .. }) if is_standalone => return Err(error),
            Err(error) if error.retriable() && Instant::now() < deadline => {
                tracing::warn!(%error, "the broker has no session yet; retrying");
                tokio::time::sleep(INTERVAL).await;
            }
            connected => return connected,
        }
    }
}

/// Opens the broker's session with the coordinator.
pub(crate) async fn connect(options: &BrokerOptions, trust: &Trust) -> Result<Registry, BrokerError> {
    let is_standalone = options.local_coordinator.is_none();
    if is_standalone
        && !has_secret(trust)
        && (trust.options().secure || trust.mode() == Mode::Required || trust.credentials().is_some())
    {
        return Err(BrokerError::SecretMissing);
    }

    let security =
        RegistrySecurity::for_server(trust, !is_standalone).map_err(BrokerError::RegistrySecurity)?;
    if security.exposes_password() {
        tracing::warn!(
            "--coordinator-config has a digest password and no TLS, so the password crosses the network in the \
             clear; set zookeeper.client.secure=true"
        );
    }

    let mut session = SessionOptions::new(options.session_timeout, security);
    session.is_broker = true;
    session.request_bytes_max = options.registry_request_bytes_max.unwrap_or(session.request_bytes_max);
    session.near = options.local_coordinator.as_ref().map(|local| local.address.clone());
    Ok(open_session(&options.coordinator, session, is_standalone).await?)
}

fn has_secret(trust: &Trust) -> bool {
    trust.credentials().is_some_and(|own| !own.secret().is_witness())
}

/// Reads the cluster's security mode and secret (the policy) from the registry, and applies them to this
/// broker. Fails if the broker has `--secure` and the cluster is open by default. Does nothing if a
/// coordinator runs in this process, since that coordinator does it. Safe to repeat after any failure.
pub(crate) async fn adopt(
    options: &BrokerOptions,
    trust: &Trust,
    registry: &Registry,
) -> Result<(), BrokerError> {
    if options.local_coordinator.is_some() {
        return Ok(());
    }

    if has_secret(trust) {
        secure_new_cluster(registry, trust).await?;
        apply(registry, trust).await?;
        check_secure_flag(registry, trust).await?;
    } else if registry.session().is_external()
        && registry
            .policy()
            .await?
            .is_some_and(|record| Policy::claimed_mode(&record) == Some(Mode::Required))
    {
        // The registry's record says that the cluster requires security, and this broker has no secret.
        // Without the secret the record can't be verified, but believing it is safe: a forged record can only
        // prevent a start.
        return Err(BrokerError::SecretMissing);
    }
    Ok(())
}

/// Fails if this broker has `--secure`, and the cluster is open by default.
async fn check_secure_flag(registry: &Registry, trust: &Trust) -> Result<(), BrokerError> {
    if !trust.is_open_despite_flag() {
        return Ok(());
    }

    // The server that has responded may not have applied the last change of the policy yet.
    let node = registry.session().get_latest(POLICY).await?;
    let open = |(node, own): (Znode, Policy)| Policy::open(&node.data, &own.secret);
    if let Some(policy) = node.zip(trust.policy()).and_then(open) {
        store(trust, policy).await?;
    }

    if trust.is_open_despite_flag() { Err(OpenClusterError.into()) } else { Ok(()) }
}

/// Applies `--secure` to a new cluster on an external ZooKeeper: stores a policy that requires security,
/// provided that no broker is registered and no policy is stored yet.
async fn secure_new_cluster(registry: &Registry, trust: &Trust) -> Result<(), BrokerError> {
    let Some(own) = trust.policy() else { return Ok(()) };
    if !trust.options().secure || !registry.session().is_external() {
        return Ok(());
    }

    crate::lifecycle::inspection::reject_kafkas_tree(registry).await?;
    if registry.session().latest_children(BROKER_IDS).await?.is_empty() && registry.policy().await?.is_none()
    {
        match registry
            .set_policy(&own, &Policy { epoch: own.epoch + 1, mode: Mode::Required, ..own.clone() })
            .await
        {
            // Another broker that is starting at the same time has stored a policy first. Keep that one.
            Err(loggos_registry::RegistryError::Conflict) => {}
            stored => stored?,
        }
    }
    Ok(())
}

async fn apply(registry: &Registry, trust: &Trust) -> Result<(), BrokerError> {
    let own = trust.policy();
    let Some(record) = registry.policy().await? else { return Ok(()) };
    let Some(own) = own else { return Ok(()) };

    // Open the registry's policy record, which is sealed with the cluster secret. So write access to the
    // registry isn't enough to forge a policy.
    let policy =
        Policy::open_as(&record, &own.secret, trust.exchange_key()).ok_or(BrokerError::SecretMismatch)?;
    if policy == own {
        return Ok(());
    }
    store(trust, policy).await
}

async fn store(trust: &Trust, policy: Policy) -> Result<(), BrokerError> {
    let trust = trust.clone();
    let stored =
        tasks::spawn_blocking(move || trust.apply(&policy)).await.map_err(|_| BrokerError::Interrupted)?;
    stored.map_err(BrokerError::StorePolicy)
}

/// Polls for changes of the cluster's security mode and secret (the policy), and applies them on a standalone
/// broker. Also records in the registry which epoch (version) of the policy this broker uses. Runs until the
/// task is aborted.
pub(crate) async fn follow(id: BrokerId, registry: Registry, trust: Trust, is_standalone: bool) {
    let mut reported = None;
    while trust.mode() != Mode::Local {
        let step = async {
            if is_standalone && trust.credentials().is_some() {
                apply(&registry, &trust).await?;
            }
            let now = trust.policy().map(|policy| (registry.session().id(), policy.epoch));
            if now != reported
                && let Some((_, epoch)) = now
            {
                registry.publish_exchange_key(id, trust.exchange_key().public()).await?;
                report(id, &registry, epoch).await?;
                reported = now;
            }
            Ok(())
        };

        let pause = match step.await {
            Ok(()) => INTERVAL,
            Err(BrokerError::Registry(error)) if error.retriable() => INTERVAL,
            Err(error) => {
                tracing::error!(%error, "can't follow the cluster's security policy; retrying");
                FAILURE_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Records in the registry that broker `id` uses this `epoch` (version) of the security policy. On an
/// external ZooKeeper, first updates the znode ACLs for a new epoch. In that order, an interrupted ACL update
/// leaves the epoch unrecorded, and so is repeated.
async fn report(id: BrokerId, registry: &Registry, epoch: u64) -> Result<(), BrokerError> {
    if registry.session().is_external()
        && registry.reported_policy_epoch(id).await?.map_or(0, |(_, last)| last) != epoch
    {
        registry.session().update_acls().await?;
    }
    Ok(registry.report_policy_epoch(id, epoch).await?)
}
