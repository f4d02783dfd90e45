//! `loggos transaction`: list, describe, abort, find-hanging.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use loggos_client::admin::{ActiveProducer, Admin, TransactionListing, UNFINISHED_STATES};
use loggos_inspect::warn_of_hidden_topics;
use loggos_protocol::ids::{Offset, PartitionId, TopicName, TopicPartition, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_runtime::options::{Bootstrap, topic_name};
use loggos_runtime::terminal;
use serde_json::{Value, json};

use crate::json::{self, Shown};
use crate::{Failure, table};

const HIDDEN_IDS: &str =
    "this user may not describe all transactional ids, so healthy transactions can look hanging";

/// The subcommands of `loggos transaction`.
#[derive(Subcommand)]
pub enum Command {
    /// Print the transactional ids: coordinator, producer id, state
    List(Shown<List>),
    /// Print an id's producer and its latest transaction
    Describe(Shown<Describe>),
    /// Abort an id's transaction and fence its producer, or abort a hanging transaction in one partition
    Abort(Shown<Abort>),
    /// Print the open transactions that no coordinator is going to end
    FindHanging(Shown<FindHanging>),
}

/// Which ids to list.
#[derive(Args)]
pub struct List {
    /// Only transactions that are ongoing or await their markers
    #[arg(long)]
    unfinished: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Which id to describe.
#[derive(Args)]
pub struct Describe {
    /// The transactional id
    #[arg(value_parser = transactional_id)]
    id: TransactionalId,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Which transaction to abort.
#[derive(Args)]
pub struct Abort {
    /// The transactional id
    #[arg(value_parser = transactional_id)]
    id: Option<TransactionalId>,

    /// The topic of a hanging transaction
    #[arg(long, value_parser = topic_name)]
    topic: Option<TopicName>,

    /// Its partition
    #[arg(long)]
    partition: Option<i32>,

    /// Its first offset, as find-hanging prints it
    #[arg(long, value_name = "OFFSET")]
    start_offset: Option<i64>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Where to search.
#[derive(Args)]
pub struct FindHanging {
    /// Only in these topics
    #[arg(long = "topic", value_name = "TOPIC", value_parser = topic_name)]
    topics: Vec<TopicName>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn transactional_id(text: &str) -> Result<TransactionalId, &'static str> {
    if text.is_empty() { Err("it must not be empty") } else { Ok(TransactionalId::new(text)) }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(options) => list(options).await,
        Command::Describe(options) => describe(options).await,
        Command::Abort(options) => abort(options).await,
        Command::FindHanging(options) => find_hanging(options).await,
    }
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    let listed = admin.list_transactions(if options.unfinished { &UNFINISHED_STATES } else { &[] }).await?;
    print(
        json,
        ["transactional_id", "coordinator", "producer_id", "state"],
        listed.iter().map(listing_json).collect(),
    )
}

async fn describe(Shown { options, json }: Shown<Describe>) -> Result<(), Failure> {
    let found = options.bootstrap.admin().await?.describe_transaction(&options.id).await?;
    let is_open = UNFINISHED_STATES.contains(&found.listing.state.as_str());
    let open_since = if is_open { found.started } else { None };

    let mut shown = listing_json(&found.listing);
    shown["producer_epoch"] = json!(found.producer_epoch);
    shown["timeout_ms"] = json!(found.timeout_ms);
    shown["started_ms"] = json!(found.started);
    shown["open_for_ms"] = json!(open_since.map(|since| (clock::now().raw() - since.raw()).max(0)));

    if json {
        shown["partitions"] = found
            .partitions
            .iter()
            .map(|one| json!({ "topic": one.topic, "partition": one.partition }))
            .collect();
        return json::print(&shown);
    }

    shown["partitions"] =
        json!(found.partitions.iter().map(ToString::to_string).reduce(|all, one| all + " " + &one));
    let fields = [
        "transactional_id",
        "coordinator",
        "producer_id",
        "producer_epoch",
        "state",
        "timeout_ms",
        "open_for_ms",
        "partitions",
    ];
    Ok(table::print(
        &mut terminal::stdout(),
        &fields.map(|field| [field.replace('_', " "), cell(&shown[field])]),
    )?)
}

async fn abort(Shown { options, json }: Shown<Abort>) -> Result<(), Failure> {
    let (shown, message) = match (options.id, options.topic, options.partition, options.start_offset) {
        (Some(id), None, None, None) => {
            let before = options.bootstrap.admin().await?.fence_producer(&id).await?.listing.state;
            let message = format!(
                "fenced the producer of '{id}' in state {before}; what it had not committed is aborted"
            );
            (json!({ "transactional_id": id, "previous_state": before }), message)
        }
        (None, Some(topic), Some(partition), Some(start)) => {
            let admin = options.bootstrap.admin().await?;
            let partition = TopicPartition { topic, partition: PartitionId::new(partition) };
            let open = abort_hanging(&admin, partition, Offset::new(start)).await?;
            (
                producer_json(&open),
                format!("aborted the transaction of producer {} in {}", open.producer_id, open.partition),
            )
        }
        _ => {
            return Err(Failure::Usage(
                "give either a transactional id, or --topic, --partition and --start-offset".to_owned(),
            ));
        }
    };

    if json { json::print(&shown) } else { Ok(writeln!(terminal::stdout(), "{message}")?) }
}

/// Whether the user may describe the transactional id `*`, as an ACL for all ids allows. ListTransactions
/// silently omits the ids that the user may not describe. ACLs that exclude single ids are not detected.
async fn may_describe_all_ids(admin: &Admin) -> Result<bool, Failure> {
    let wildcard = TransactionalId::new("*");
    let Err(error) = admin.describe_transaction(&wildcard).await else { return Ok(true) };
    match error.code() {
        Some(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND) => Ok(true),
        Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => Ok(false),
        _ => Err(error.into()),
    }
}

/// Aborts a transaction in one partition, without its coordinator. That would break the atomicity of a live
/// transaction, so it is done only if no coordinator reports one that covers the partition. This check
/// relies on the user's right to describe all transactional ids.
async fn abort_hanging(
    admin: &Admin,
    partition: TopicPartition,
    start: Offset,
) -> Result<ActiveProducer, Failure> {
    if !may_describe_all_ids(admin).await? {
        return Err(Failure::Failed(format!("nothing was aborted: {HIDDEN_IDS}")));
    }

    let hanging = admin.find_hanging_transactions(std::slice::from_ref(&partition)).await?;
    let Some(open) = hanging.into_iter().find(|open| open.transaction_start == Some(start)) else {
        return Err(Failure::Failed(format!(
            "no hanging transaction starts at offset {start} of {partition}; abort an ongoing one by its id, \
             which `loggos transaction list --unfinished` shows"
        )));
    };

    admin.abort_transaction(&open).await?;
    Ok(open)
}

async fn find_hanging(Shown { mut options, json }: Shown<FindHanging>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    if options.topics.is_empty() {
        warn_of_hidden_topics(admin.cluster(), None, "they are not searched").await;
        options.topics = admin.cluster().refresh_all().await?.topics.keys().cloned().collect();
    }

    let mut partitions = Vec::new();
    for topic in options.topics {
        for (partition, known) in admin.cluster().topic(&topic).await?.partitions {
            let partition = TopicPartition { topic: topic.clone(), partition };
            match known.leader {
                Some(_) => partitions.push(partition),
                None => writeln!(io::stderr(), "{partition} has no leader and was not searched")?,
            }
        }
    }

    let hanging = admin.find_hanging_transactions(&partitions).await?;
    if !hanging.is_empty() && !may_describe_all_ids(&admin).await? {
        writeln!(io::stderr(), "{HIDDEN_IDS}")?;
    }

    let fields = ["topic", "partition", "producer_id", "producer_epoch", "start_offset", "last_timestamp_ms"];
    print(json, fields, hanging.iter().map(producer_json).collect())
}

fn listing_json(listing: &TransactionListing) -> Value {
    json!({
        "transactional_id": listing.id,
        "coordinator": listing.coordinator,
        "producer_id": listing.producer_id,
        "state": listing.state,
    })
}

fn producer_json(open: &ActiveProducer) -> Value {
    json!({
        "topic": open.partition.topic,
        "partition": open.partition.partition,
        "producer_id": open.producer_id,
        "producer_epoch": open.producer_epoch,
        "start_offset": open.transaction_start,
        "last_timestamp_ms": open.last_timestamp,
    })
}

/// Prints objects as JSON, or these fields of them as a table.
fn print<const N: usize>(json: bool, fields: [&str; N], objects: Vec<Value>) -> Result<(), Failure> {
    if json {
        return json::print(&objects.into());
    }

    let mut rows = vec![fields.map(|field| field.replace('_', " "))];
    rows.extend(objects.iter().map(|object| fields.map(|field| cell(&object[field]))));
    Ok(table::print(&mut terminal::stdout(), &rows)?)
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
