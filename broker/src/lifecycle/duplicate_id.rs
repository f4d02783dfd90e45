//! Handles another registration with this broker's id: a live broker, which must be left alone, or the
//! remains of a dead one, until its session expires.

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

/// The timeout of one probe, and of one wait.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than any session outlives its broker: a minute at most, plus ZooKeeper's rounding.
const MAX_WAIT: Duration = Duration::from_secs(75);
/// How long the broker that a directory was rejected for may be offline, as in a restart, before that
/// directory takes its id.
const PRECEDENCE: Duration = Duration::from_secs(60);
/// The pause between two checks whether that broker is back.
const PAUSE: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Kafka's config resource type of brokers.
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

/// Completes if the holder's address responds as broker `me`: only that broker describes this id's configs.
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

/// Gives the broker that this directory was rejected for time to register again, since it may only be
/// restarting.
/// Fails with `DuplicateId` if that broker is alive.
pub async fn give_precedence(registry: &Registry, trust: &Trust, me: BrokerId) -> Result<(), BrokerError> {
    let mut seen = None;
    let mut since = Instant::now();
    let mut logged = false;
    loop {
        let number = registry.number(me).await?;
        if number.holder.is_some() {
            await_vacancy(registry, trust, me, &number).await?;
        }

        // The wait restarts whenever the other broker was back. `lives` shows that between two checks too.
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
