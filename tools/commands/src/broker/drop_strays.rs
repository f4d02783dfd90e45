//! `loggos broker drop-strays`: shows the records that a broker has set aside, and deletes them.

use std::io::Write;

use bytes::Bytes;
use clap::Args;
use loggos_client::ClientError;
use loggos_client::admin::BrokerAdmin;
use loggos_inspect::model::humanize::{self, count};
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use loggos_protocol::kafka::strays::{DropRequest, DropResponse, StrayCause, StrayFacts, StrayPage, TAG};
use loggos_protocol::tiering::Tagged;
use loggos_runtime::options::topic_name;
use loggos_runtime::terminal;

use super::Named;
use crate::{Failure, preview, table};

/// The strays of one request. The broker must delete them within the request timeout.
const STRAYS_AT_ONCE: usize = 25;

/// Options of `drop-strays`.
#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    named: Named,

    /// Only the records of topics with this name
    #[arg(long, value_name = "NAME", value_parser = topic_name)]
    topic: Option<TopicName>,

    #[command(flatten)]
    execution: preview::Execution,
}

pub async fn run(options: Options) -> Result<(), Failure> {
    let admin = options.named.bootstrap.admin().await?;
    let id = BrokerId::new(options.named.broker);
    if !admin.cluster().refresh_now(&[]).await?.brokers.contains_key(&id) {
        return Err(Failure::Failed(format!("broker {id} is not there")));
    }

    let broker = admin.broker(id);
    let mut strays = list(broker).await?;
    if let Some(topic) = &options.topic {
        strays.retain(|stray| stray.partition.as_ref().is_some_and(|partition| partition.topic == *topic));
    }
    if strays.is_empty() {
        let of_topic = options.topic.map(|topic| format!(" of topic {topic}")).unwrap_or_default();
        return Ok(writeln!(terminal::stdout(), "Broker {id} has no strays{of_topic} to drop.")?);
    }

    table::show(["partition", "size", "since", "cause", "directory"], strays.iter().map(row))?;

    let bytes: f64 = strays.iter().map(|stray| stray.bytes as f64).sum();
    let extent = format!("{} of records in {}", humanize::bytes(bytes), count(strays.len(), "directory"));
    if !options.execution.execute {
        let effect = format!("This deletes {extent} for good. They may be the only copy.");
        return options.execution.report(&[effect]);
    }

    // The requests name the rows above, so whatever the broker has set aside since then stays.
    drop_all(broker, &strays).await?;
    Ok(writeln!(terminal::stdout(), "Broker {id} has dropped {extent}.")?)
}

fn row(stray: &StrayFacts) -> [String; 5] {
    let cause = match stray.cause {
        StrayCause::RegistryBehind => "the registry was older",
        StrayCause::UnknownPartition => "not in the registry",
        StrayCause::Unidentified => "unreadable replica.json",
        StrayCause::Unverified => "not found on the leader",
        StrayCause::Truncated => "acknowledged, and truncated",
        _ => "-",
    };
    [
        stray.partition.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
        humanize::bytes(stray.bytes as f64),
        humanize::time(stray.since, "%Y-%m-%dT%H:%M:%SZ"),
        cause.to_owned(),
        stray.directory.clone(),
    ]
}

/// All of a broker's strays that need attention.
async fn list(broker: BrokerAdmin<'_>) -> Result<Vec<StrayFacts>, ClientError> {
    let mut strays: Vec<StrayFacts> = Vec::new();
    loop {
        let after = strays.last().map(|last| last.directory.clone()).unwrap_or_default();
        let request = DescribeLogDirsRequest::default()
            .with_topics(Some(Vec::new()))
            .with_unknown_tagged_field(TAG, Bytes::from(after));
        let response = broker.call(&request).await?;

        let code = ErrorCode::new(response.error_code);
        if !code.is_none() {
            return Err(ClientError::refused(format!("listing the strays of broker {}", broker.id()), code));
        }

        let StrayPage(page) = decode(broker, response.unknown_tagged_fields.get(&TAG))?;
        if page.is_empty() {
            return Ok(strays);
        }
        strays.extend(page);
    }
}

/// Goes on after a stray that the broker keeps, and then fails.
async fn drop_all(broker: BrokerAdmin<'_>, strays: &[StrayFacts]) -> Result<(), Failure> {
    let mut dropped = 0;
    let mut errors = Vec::new();
    for chunk in strays.chunks(STRAYS_AT_ONCE) {
        match drop_chunk(broker, chunk).await {
            Ok(response) => {
                dropped += response.dropped;
                errors.extend(response.errors);
            }
            Err(error) => {
                errors.push(format!("{error}; run the command again to see what is left"));
                break;
            }
        }
    }

    if dropped == strays.len() {
        return Ok(());
    }

    // Each response repeats a denial.
    errors.dedup();
    let message =
        format!("broker {} has dropped {dropped} of {}", broker.id(), count(strays.len(), "directory"));
    Err(Failure::Listed(message, errors))
}

async fn drop_chunk(broker: BrokerAdmin<'_>, strays: &[StrayFacts]) -> Result<DropResponse, ClientError> {
    let field = DropRequest(strays.to_vec()).to_bytes();
    let request = AlterReplicaLogDirsRequest::default().with_unknown_tagged_field(TAG, field);
    let response = broker.call(&request).await?;
    decode(broker, response.unknown_tagged_fields.get(&TAG))
}

/// A response's tagged field, which a broker omits if it has ignored the request's.
fn decode<T: Tagged>(broker: BrokerAdmin<'_>, field: Option<&Bytes>) -> Result<T, ClientError> {
    field.and_then(T::from_bytes).ok_or_else(|| ClientError::Refused {
        what: format!("the strays of broker {}", broker.id()),
        code: ErrorCode::UNSUPPORTED_VERSION,
        message: Some("the broker needs a newer version of Loggos".to_owned()),
    })
}
