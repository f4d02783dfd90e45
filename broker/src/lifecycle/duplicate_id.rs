//! Handles an existing registration with this broker's id: either a live broker, which must be left alone, or
//! a dead broker's registration, which lasts until its session expires.

use std::time::Duration;

use loggos_client::Security;
use loggos_client::connection::Connection;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::DescribeConfigsRequest;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_registry::{BrokerNumber, Holder, Registry, RegistryError};
use loggos_trust::Trust;
use tokio::time::Instant;

use crate::error::BrokerError;

/// How long to wait for a response from the broker that is registered with this broker's id. Also the length
/// of each wait for that registration to end.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for a dead broker's session to expire. Exceeds the maximum session timeout of a minute,
/// plus the time by which ZooKeeper rounds an expiry up.
const MAX_WAIT: Duration = Duration::from_secs(75);
/// After a directory's start was rejected for a duplicate id: how long the id's owner may be offline, as in a
/// restart, before this directory may take the id.
const PRECEDENCE: Duration = Duration::from_secs(60);
/// The pause between two checks whether the id's owner is back.
const PAUSE: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Kafka's config resource type for brokers.
const BROKER: i8 = 4;

/// Waits until no broker is registered as `me`.
/// Fails with `DuplicateId` if that broker is alive.
pub async fn await_vacancy(
    registry: &Registry,
    trust: &Trust,
    me: BrokerId,
    first: &BrokerNumber,
) -> Result<(), BrokerError> {
    let mut number = first.clone();
    let mut since = Instant::now();
    let mut logged = None::<Instant>;
    while let Some(holder) = number.holder.clone() {
        let address = holder.address.clone().unwrap_or_else(|| "an address that it doesn't say".to_owned());
        if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged = Some(Instant::now());
            tracing::info!(broker = %me, %address, "this broker id is registered already; waiting for that session to end");
        }

        let responds = tokio::select! {
            gone = registry.wait_vacant(me, PROBE_TIMEOUT) => match gone {
                Ok(()) => return Ok(()),
                Err(RegistryError::Timeout) => false,
                Err(error) => return Err(error.into()),
            },
            () = probe(&holder, me, Some(Security::plaintext())) => true,
            () = probe(&holder, me, trust.credentials().map(|own| Security::tls(own.client_config()))) => true,
        };

        let current = registry.number(me).await?;
        if current.holder.as_ref().map(|holder| holder.session) != Some(holder.session) {
            number = current;
            since = Instant::now();
            continue;
        }
        if responds || since.elapsed() >= MAX_WAIT {
            return Err(BrokerError::DuplicateId { id: me, address, responds });
        }
    }
    Ok(())
}

/// Completes only if the broker that holds the registration (`holder`) is alive, and otherwise stays pending
/// forever. Sends DescribeConfigs for the broker id `me` to the registered address, since only the broker
/// with that id answers without an error.
async fn probe(holder: &Holder, me: BrokerId, security: Option<Security>) {
    let probed = async {
        let address = holder.address.as_ref()?;
        let connection =
            Connection::open_with_security(address, "namesake", &security?, Instant::now() + PROBE_TIMEOUT)
                .await
                .ok()?;

        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(me.to_string().into())
            .with_configuration_keys(Some(vec!["log.retention.ms".into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = connection.call(&request, PROBE_TIMEOUT).await.ok()?;
        response.results.first().filter(|result| ErrorCode::new(result.error_code).is_none()).map(|_| ())
    };

    if probed.await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// After an earlier rejection for a duplicate id, gives the id's owner time to register again, since the
/// owner may only be restarting. Fails with `DuplicateId` if the owner is alive.
pub async fn give_precedence(registry: &Registry, trust: &Trust, me: BrokerId) -> Result<(), BrokerError> {
    let mut seen = None;
    let mut since = Instant::now();
    let mut logged = false;
    loop {
        let number = registry.number(me).await?;
        if number.holder.is_some() {
            await_vacancy(registry, trust, me, &number).await?;
        }

        // Restart the wait whenever the other broker has registered again. `number.lives` counts the id's
        // registrations, and so also reveals a registration that began and ended between two checks.
        if number.holder.is_some() || seen != Some(number.lives) {
            seen = Some(number.lives);
            since = Instant::now();
        }
        if since.elapsed() >= PRECEDENCE {
            return Ok(());
        }

        if !logged {
            logged = true;
            let seconds = PRECEDENCE.as_secs();
            tracing::warn!(broker = %me, seconds, "the last start was refused for a duplicate broker id; waiting in case the other broker returns");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
