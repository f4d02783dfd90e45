//! Another registration under our number: a broker that lives, which we must leave alone, or what is left of one that has
//! died, until its session ends. Called by `registration` and `joining`.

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

/// The time-out of one probe, and of one wait.
const LOOK: Duration = Duration::from_secs(2);
/// Longer than any session lasts without its broker: a minute at most, and what a ZooKeeper rounds up.
const MAX_WAIT: Duration = Duration::from_secs(75);
/// How long the broker that a directory was refused for may be away, to be restarted for instance, before that directory
/// takes its number.
const PRECEDENCE: Duration = Duration::from_secs(60);
/// Between two looks whether it is back.
const PAUSE: Duration = Duration::from_millis(200);
/// How often the wait is logged.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Brokers, among the resources that have configs.
const BROKER: i8 = 4;

/// Waits until nobody is registered as `me`.
///
/// # Errors
/// `Taken` when that one lives; the registry's.
pub async fn wait_out(
    registry: &Registry,
    trust: &Trust,
    me: BrokerId,
    first: &BrokerNumber,
) -> Result<(), BrokerError> {
    let (mut number, mut since, mut told) = (first.clone(), Instant::now(), None::<Instant>);
    while let Some(holder) = number.holder.clone() {
        let address = holder.address.clone().unwrap_or_else(|| "an address that it doesn't say".to_owned());
        if told.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            told = Some(Instant::now());
            tracing::info!(broker = %me, %address, "this broker id is registered already; waiting for that session to end");
        }
        let answers = tokio::select! {
            gone = registry.wait_vacant(me, LOOK) => match gone {
                Ok(()) => return Ok(()),
                Err(RegistryError::Timeout) => false,
                Err(error) => return Err(error.into()),
            },
            () = answer_of(&holder, me, Some(Security::plaintext())) => true,
            () = answer_of(&holder, me, trust.credentials().map(|own| Security::tls(own.client_config()))) => true,
        };
        let now = registry.number(me).await?;
        if now.holder.as_ref().map(|holder| holder.session) != Some(holder.session) {
            (number, since) = (now, Instant::now());
            continue;
        }
        let found = if answers {
            format!("answers at {address}")
        } else if since.elapsed() >= MAX_WAIT {
            format!("its session goes on, though nobody answers at {address}")
        } else {
            continue;
        };
        return Err(BrokerError::Taken { id: me, found });
    }
    Ok(())
}

/// Is done when somebody at the holder's address says that it is broker `me`: only that one tells the configs of this
/// number.
async fn answer_of(holder: &Holder, me: BrokerId, security: Option<Security>) {
    let asked = async {
        let address = holder.address.as_ref()?;
        let connection =
            Connection::open_with_security(address, "namesake", &security?, Instant::now() + LOOK)
                .await
                .ok()?;
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(me.to_string().into())
            .with_configuration_keys(Some(vec!["log.retention.ms".into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let answer = connection.call(&request, LOOK).await.ok()?;
        answer.results.first().filter(|result| ErrorCode::new(result.error_code).is_none()).map(|_| ())
    };
    if asked.await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// Lets the broker for whose sake this directory was refused have its number again if it comes back in time: it may only be
/// restarted.
///
/// # Errors
/// `Taken` when it lives; the registry's.
pub async fn give_precedence(registry: &Registry, trust: &Trust, me: BrokerId) -> Result<(), BrokerError> {
    let (mut seen, mut since, mut told) = (None, Instant::now(), false);
    loop {
        let number = registry.number(me).await?;
        if number.holder.is_some() {
            wait_out(registry, trust, me, &number).await?;
        }
        if number.holder.is_some() || seen != Some(number.lives) {
            (seen, since) = (Some(number.lives), Instant::now());
        }
        if since.elapsed() >= PRECEDENCE {
            return Ok(());
        }
        if !std::mem::replace(&mut told, true) {
            let seconds = PRECEDENCE.as_secs();
            tracing::warn!(broker = %me, seconds, "the last start was refused for a duplicate broker id; waiting in case the other broker returns");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
