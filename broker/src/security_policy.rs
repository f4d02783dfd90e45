//! Connects a broker to the registry, and follows the cluster's security mode and secret.
//!
//! The mode and the secret form the *policy*. In a combined server, the coordinator applies the policy. A
//! standalone broker reads the policy from the registry. Either way, the broker reports the policy's epoch,
//! which `loggos security` waits for.

use std::time::{Duration, Instant};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path::BROKER_IDS;
use loggos_registry::{Registry, RegistryError, RegistrySecurity, SessionOptions};
use loggos_trust::{Mode, Policy, Trust};

use crate::error::BrokerError;
use crate::options::BrokerOptions;
use crate::tasks;

const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failure that a reconnect doesn't fix.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// How long the broker of a combined server waits for a session. The wait is long because the coordinator's
/// address can't be wrong, and the coordinator doesn't respond while it catches up, for example after
/// rejoining the ensemble.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a standalone broker keeps retrying while the coordinator is reachable but new sessions fail.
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

/// Applies the cluster's security policy on a standalone broker. The call may be repeated after any failure.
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
    } else if registry.session().is_external()
        && registry
            .policy()
            .await?
            .is_some_and(|record| Policy::claimed_mode(&record) == Some(Mode::Required))
    {
        // Without the secret, the policy record can't be verified. Trusting it is still safe, because a
        // forged record can only prevent a start.
        return Err(BrokerError::SecretMissing);
    }
    Ok(())
}

/// On an external ZooKeeper, `--secure` takes effect if no broker runs and no policy is stored.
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
            // Another broker has started at the same time.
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

    // Only a holder of the secret can seal a record, so access to the registry can't forge a policy.
    let policy =
        Policy::open_as(&record, &own.secret, trust.exchange_key()).ok_or(BrokerError::SecretMismatch)?;
    let trust = trust.clone();
    if policy == own {
        return Ok(());
    }

    let stored =
        tasks::spawn_blocking(move || trust.apply(&policy)).await.map_err(|_| BrokerError::Interrupted)?;
    stored.map_err(BrokerError::StorePolicy)
}

/// Applies changes of the security policy and reports its epoch, until the task is aborted.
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

/// Reports the policy's epoch. On an external ZooKeeper, the znode ACLs are updated first, so that an
/// interrupted update is repeated.
async fn report(id: BrokerId, registry: &Registry, epoch: u64) -> Result<(), BrokerError> {
    if registry.session().is_external()
        && registry.reported_policy_epoch(id).await?.map_or(0, |(_, last)| last) != epoch
    {
        registry.session().update_acls().await?;
    }
    Ok(registry.report_policy_epoch(id, epoch).await?)
}
