//! `loggos topic`: create, list, describe, alter, delete, undelete, fork; the rest is in `reassign`,
//! `topic_delete`, `topic_elect`, `topic_records` and `topic_tier`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_client::ClientError;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner, NewTopic};
use loggos_client::metadata::TopicMetadata;
use loggos_inspect::model::topic::{Topic, TopicSummary};
use loggos_inspect::model::{humanize, undo};
use loggos_inspect::{Inspector, decides_deletion, remark_on_compaction_lag};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{BrokerId, Offset, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::options::{Bootstrap, now, pair, topic_name};
use loggos_runtime::terminal;
use loggos_runtime::typed_time::TypedTime;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::configs::{key_and_value, warn_of_compaction_lag, warn_of_stored_only, with_units};
use crate::json::{self, Shown};
use crate::topic_tier::Moment;
use crate::{
    Failure, compaction, preview, reassign, table, topic_delete, topic_elect, topic_records, topic_tier,
};

/// How long a command waits for its change to show in the metadata; the timeout is not an error.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
const METADATA_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The subcommands of `loggos topic`.
#[derive(Subcommand)]
pub enum Command {
    /// Create a topic
    #[command(after_help = CREATE_EXAMPLES)]
    Create(Create),
    /// Print the topics' names, or with --long a table
    List(Shown<List>),
    /// Print the partitions, size and readers of topics, and the configurations that differ from the defaults
    Describe(Shown<Several>),
    /// Add partitions to a topic, or change its configurations
    Alter(Alter),
    /// Delete topics and their records
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(Delete),
    /// Bring a deleted topic back, if it was tiered
    #[command(after_help = UNDELETE_EXAMPLES)]
    Undelete(Undelete),
    /// Create a topic that begins with a tiered topic's records, without copying them
    #[command(after_help = FORK_EXAMPLES)]
    Fork(Fork),
    /// Delete the records before an offset or a time; only a preview unless you add --execute
    #[command(alias = "trim-prefix")]
    DeleteRecords(topic_records::Options),
    /// Move a topic's replicas to other brokers or disks, or change its replication factor
    Reassign(reassign::Options),
    /// Elect the preferred leaders, or with --unclean elect out-of-sync replicas for offline partitions
    #[command(after_help = topic_elect::EXAMPLES)]
    ElectLeaders(Shown<topic_elect::Options>),
}

const CREATE_EXAMPLES: &str = "Examples:
  loggos topic create orders --partitions 12 --config retention.ms=30d
  loggos topic create prices --config cleanup.policy=compact
  loggos topic create ledger --config loggos.protected=true";

/// A topic to be created.
#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    named: Named,

    /// The number of partitions; by default the broker's num.partitions
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,

    /// The number of replicas; by default default.replication.factor, or one per broker, up to 3
    #[arg(long, short = 'r', alias = "replicas", value_name = "R", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,

    /// A configuration, for instance retention.ms=1d or retention.bytes=50MB; may be given several times
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = pair)]
    config: Vec<(String, String)>,

    /// Succeed if the topic exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
}

const DELETE_EXAMPLES: &str = "Examples:
  loggos topic delete orders --dry-run
  loggos topic delete test-1 test-2

A topic with the config loggos.protected=true can't be deleted.";

/// Options of `delete`.
#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    several: Several,

    /// Only say what would be deleted
    #[arg(long)]
    dry_run: bool,
}

const UNDELETE_EXAMPLES: &str = "Examples:
  loggos topic undelete orders
  loggos topic undelete orders --as orders-restored   if orders exists again";

/// Options of `undelete`.
#[derive(Args)]
pub struct Undelete {
    #[command(flatten)]
    named: Named,

    /// Give it another name
    #[arg(long = "as", value_name = "NAME", value_parser = topic_name)]
    new_name: Option<TopicName>,
}

const FORK_EXAMPLES: &str = "Examples:
  loggos topic fork orders orders-test             all that orders has now
  loggos topic fork orders orders-before --at 2h   from its last snapshot before then";

/// Options of `fork`.
#[derive(Args)]
pub struct Fork {
    /// The tiered topic
    #[arg(value_name = "SOURCE", value_parser = topic_name)]
    source: TopicName,

    /// The new topic
    #[arg(value_name = "NAME", value_parser = topic_name)]
    name: TopicName,

    /// Take the last snapshot up to this time that has the source: now, 2h, '2024-01-31 12:00' (UTC), RFC
    /// 3339, @MILLISECONDS
    #[arg(long, value_name = "TIME")]
    at: Option<TypedTime>,

    /// Fail unless a snapshot of that very time is kept, as in the undo that a deletion prints
    #[arg(long, requires = "at")]
    exact: bool,

    /// The number of replicas; by default the source's
    #[arg(long, short = 'r', alias = "replicas", value_name = "R", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,

    /// A configuration that differs from the source's, for instance retention.ms=1d; may be given several
    /// times
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = pair)]
    config: Vec<(String, String)>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Which topics to list.
#[derive(Args)]
pub struct List {
    /// Include internal topics
    #[arg(long)]
    internal: bool,

    /// Also print the partitions, replicas, size, largest lag of a group, and retention
    #[arg(long, short = 'l', alias = "wide")]
    long: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A topic.
#[derive(Args)]
pub struct Named {
    /// The topic
    #[arg(value_name = "NAME", value_parser = topic_name)]
    topic: TopicName,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// One or more topics.
#[derive(Args)]
pub struct Several {
    /// The topics; a failure of one doesn't stop the others
    #[arg(value_name = "NAME", required = true, value_parser = topic_name)]
    topics: Vec<TopicName>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

impl Several {
    /// The topics in the given order, each once.
    fn distinct(&self) -> Vec<&TopicName> {
        let mut seen = BTreeSet::new();
        self.topics.iter().filter(|name| seen.insert(*name)).collect()
    }

    /// Fails if any topic has failed. `verb` says what was not done to them.
    fn conclude(&self, verb: &str, mut errors: Vec<impl Display>) -> Result<(), Failure> {
        match self.distinct().len() {
            _ if errors.is_empty() => Ok(()),
            1 => Err(Failure::failed(errors.remove(0))),
            all => Err(Failure::Listed(
                format!("{} of {all} topics could not be {verb}", errors.len()),
                errors.iter().map(ToString::to_string).collect(),
            )),
        }
    }
}

/// Options of `alter`.
#[derive(Args)]
pub struct Alter {
    #[command(flatten)]
    named: Named,

    /// The new total number of partitions
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,

    /// Set a configuration, for instance retention.ms=7d or segment.bytes=1GiB; may be given several times
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = pair)]
    config: Vec<(String, String)>,

    /// Reset a configuration to its default; may be given several times
    #[arg(long, value_name = "KEY")]
    delete_config: Vec<String>,

    /// Only say what would change, and which records would be deleted
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(options) => create(options).await,
        Command::List(options) => list(options).await,
        Command::Describe(options) => describe(options).await,
        Command::Alter(options) => alter(options).await,
        Command::Delete(options) => delete(options).await,
        Command::Undelete(options) => undelete(options).await,
        Command::Fork(options) => fork(options).await,
        Command::DeleteRecords(options) => topic_records::run(options).await,
        Command::Reassign(options) => reassign::run(options).await,
        Command::ElectLeaders(options) => topic_elect::run(options).await,
    }
}

async fn create(options: Create) -> Result<(), Failure> {
    warn_of_stored_only(&options.config);

    let admin = options.named.bootstrap.admin().await?;
    let name = options.named.topic;
    let configs = with_units(options.config)?;
    let topic = NewTopic {
        name: name.clone(),
        partitions: options.partitions,
        replication_factor: options.replication_factor,
        configs: configs.iter().cloned().collect(),
    };

    match admin.create_topic(&topic).await {
        Err(error) if options.if_not_exists && error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
            confirm(&format!("topic {name} is there already"))
        }
        Err(error) => Err(error.into()),
        // Create doesn't include Describe.
        Ok(()) if admin.lacks_on_topic(&name, Operation::Describe).await => {
            confirm(&format!("created topic {name}"))
        }
        Ok(()) => {
            await_metadata(&admin, &name, is_led).await;
            warn_of_compaction_lag(&admin, &name, &configs).await;
            let message = match admin.describe_topic(&name).await {
                Ok(created) => format!("created topic {name}: {}", describe_size(&created)),
                Err(_) => format!("created topic {name}"),
            };
            confirm(&message)
        }
    }
}

async fn fork(options: Fork) -> Result<(), Failure> {
    let Fork { source, name, at, exact, replication_factor, config, bootstrap } = options;
    let moment = match at {
        Some(time) if exact => Moment::At(time.accept("--at")?),
        Some(time) => Moment::UpTo(time.accept("--at")?),
        None => Moment::Present,
    };
    let configs = with_units(config)?;
    create_fork(&bootstrap, topic_tier::Fork { source, name, moment, replication_factor, configs }).await
}

async fn undelete(options: Undelete) -> Result<(), Failure> {
    let Named { topic: source, bootstrap } = options.named;
    let name = options.new_name.unwrap_or_else(|| source.clone());
    let fork = topic_tier::Fork {
        source,
        name,
        moment: Moment::Deletion,
        replication_factor: None,
        configs: Vec::new(),
    };
    create_fork(&bootstrap, fork).await
}

async fn create_fork(bootstrap: &Bootstrap, fork: topic_tier::Fork) -> Result<(), Failure> {
    let admin = bootstrap.admin().await?;
    let report = fork.request(admin.cluster()).await?;
    if !admin.lacks_on_topic(&fork.name, Operation::Describe).await {
        await_metadata(&admin, &fork.name, is_led).await;
    }

    fork.print(&mut terminal::stdout(), &report)?;
    fork.warn(&report);
    warn_of_compaction_lag(&admin, &fork.name, &fork.configs).await;
    fork.check_complete(&admin, &report).await
}

fn is_led(topic: Result<TopicMetadata, ClientError>) -> bool {
    topic.is_ok_and(|topic| topic.partitions.values().all(|partition| partition.leader.is_some()))
}

fn confirm(message: &str) -> Result<(), Failure> {
    Ok(writeln!(terminal::stdout(), "{message}")?)
}

/// The numbers of partitions and replicas, as text.
fn describe_size(topic: &TopicMetadata) -> String {
    let copies = topic.partitions.values().map(|partition| partition.replicas.len()).min().unwrap_or(0);
    let counted = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    format!("{}, {} of each", counted(topic.partitions.len(), "partition"), counted(copies, "replica"))
}

/// Waits until `done` accepts the topic's metadata, or the timeout expires.
async fn await_metadata(
    admin: &Admin,
    topic: &TopicName,
    done: impl Fn(Result<TopicMetadata, ClientError>) -> bool,
) {
    let deadline = Instant::now() + METADATA_TIMEOUT;
    while !done(admin.describe_topic(topic).await) && Instant::now() < deadline {
        sleep(METADATA_POLL_INTERVAL).await;
    }
}

async fn list(Shown { options, json }: Shown<List>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    if json || options.long {
        let collect = async |inspector: &Inspector| {
            let mut topics = inspector.topics().await;
            topics.retain(|topic| options.internal || !topic.internal);
            inspector.add_retention(&mut topics).await;
            inspector.add_lag(&mut topics).await;
            Ok(topics)
        };
        let topics = Inspector::collect(admin.cluster(), collect).await?;
        return if json { json::print(&json!(topics)) } else { print_long(&topics) };
    }

    let topics = admin.list_topics().await?;
    let topics = topics.iter().filter(|(_, topic)| options.internal || !topic.internal);
    let mut out = terminal::stdout();
    for (name, _) in topics {
        writeln!(out, "{name}")?;
    }
    Ok(out.flush()?)
}

fn print_long(topics: &[TopicSummary]) -> Result<(), Failure> {
    let rows = topics.iter().map(|topic| {
        let lag = topic.lag.zip(topic.lagging_group.as_ref());
        [
            topic.topic.to_string(),
            topic.partitions.to_string(),
            topic.replicas.to_string(),
            topic.bytes.map_or("?".to_owned(), |bytes| humanize::bytes(bytes as f64)),
            lag.map_or("-".to_owned(), |(lag, group)| format!("{lag} ({group})")),
            topic.retention.clone().unwrap_or_else(|| "?".to_owned()),
        ]
    });
    table::show(["topic", "partitions", "replicas", "size", "lag", "retention"], rows)
}

async fn describe(Shown { options, json }: Shown<Several>) -> Result<(), Failure> {
    let admin = options.bootstrap.admin().await?;
    let mut topics = Vec::new();
    let mut errors = Vec::new();
    for name in options.distinct() {
        match inspect(&admin, name, json).await {
            Ok(topic) => topics.push(topic),
            Err(error) => errors.push(error),
        }
    }

    // The form of the JSON depends only on the command line: an object for one name, and a list for several.
    if json && options.topics.len() > 1 {
        json::print(&json!(topics))?;
    } else if json {
        topics.iter().try_for_each(|topic| json::print(&json!(topic)))?;
    } else {
        for (index, topic) in topics.iter().enumerate() {
            if index > 0 {
                writeln!(terminal::stdout())?;
            }
            print_topic(topic)?;
        }
    }
    options.conclude("described", errors)
}

/// A topic with all that its JSON has, or with what its text needs.
async fn inspect(admin: &Admin, name: &TopicName, is_for_json: bool) -> Result<Topic, ClientError> {
    // An inspection can't tell a missing topic from one that the user may not see.
    admin.describe_topic(name).await?;

    let collect = async |inspector: &Inspector| match is_for_json {
        true => inspector.topic(name).await,
        false => inspector.topic_overview(name).await,
    };
    let topic = Inspector::collect(admin.cluster(), collect).await?;

    if !is_for_json && topic.retention.is_none() {
        // The configs are unknown, which text would show as all defaults. This request fails with the reason.
        admin.describe_configs(&ConfigOwner::Topic(name.clone())).await?;
    }
    Ok(topic)
}

fn print_topic(topic: &Topic) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    writeln!(out, "topic {}", topic.topic)?;
    writeln!(out, "id {}", topic.id)?;

    let shown = |offset: Option<Offset>| offset.map_or_else(|| "?".to_owned(), |offset| offset.to_string());
    let mut rows =
        vec![["partition", "leader", "epoch", "replicas", "isr", "first", "next"].map(str::to_owned)];
    for partition in &topic.partitions {
        rows.push([
            partition.partition.to_string(),
            partition.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            partition.epoch.to_string(),
            brokers(&partition.replicas),
            brokers(&partition.isr),
            shown(partition.first),
            shown(partition.next),
        ]);
    }
    table::print(&mut out, &rows)?;
    print_usage(&mut out, topic)?;

    for (name, value) in &topic.configs {
        let origin = if topic.overrides.contains(name) { "" } else { "  (the broker's)" };
        writeln!(out, "{name}={}{origin}", value.as_deref().unwrap_or_default())?;
    }
    compaction::print(&mut out, &topic.compaction)?;

    if topic.tier.is_some() {
        let tiered = topic.partitions.iter().filter_map(|one| Some((one.partition, one.tier.clone()?)));
        topic_tier::print(&mut out, &tiered.collect())?;
    }
    Ok(out.flush()?)
}

/// The size of one replica of each partition, the time of the newest record, and the groups with their lag.
fn print_usage(out: &mut impl Write, topic: &Topic) -> std::io::Result<()> {
    let size = topic.bytes.map_or("?".to_owned(), |bytes| humanize::bytes(bytes as f64));
    writeln!(out, "size {size}")?;

    let last_write = match topic.last_write {
        Some(time) => humanize::time(time, "%F %T UTC"),
        None if topic.records == Some(0) => "-".to_owned(),
        None => "?".to_owned(),
    };
    writeln!(out, "newest record {last_write}")?;

    let readers = Vec::from_iter(topic.groups.iter().map(|group| match group.lag {
        Some(lag) => format!("{} (lag {lag})", group.group),
        None => group.group.to_string(),
    }));
    writeln!(out, "readers {}", if readers.is_empty() { "-".to_owned() } else { readers.join(", ") })
}

fn brokers(ids: &[BrokerId]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

async fn alter(options: Alter) -> Result<(), Failure> {
    warn_of_stored_only(&options.config);

    let set = with_units(options.config)?.into_iter().map(|(name, value)| ConfigChange::Set(name, value));
    let delete = options.delete_config.into_iter().map(ConfigChange::Delete);
    let changes: Vec<ConfigChange> = set.chain(delete).collect();
    if changes.is_empty() && options.partitions.is_none() {
        let message = "nothing to alter: give --partitions, --config or --delete-config";
        return Err(Failure::Usage(message.to_owned()));
    }

    let admin = options.named.bootstrap.admin().await?;
    let name = options.named.topic;
    let owner = ConfigOwner::Topic(name.clone());

    // Other changes may be repairs, which must not wait for brokers that are down.
    let settings = Vec::from_iter(changes.iter().map(key_and_value));
    let mut previewed = settings.clone();
    previewed.retain(|(key, _)| options.dry_run || decides_deletion(key));
    let mut deletes = false;
    let describe = async |inspector: &Inspector| {
        let preview = inspector.preview_configs(&owner, &previewed).await;
        deletes = preview.deletes;
        preview.sentences
    };
    let mut effects =
        if previewed.is_empty() { Vec::new() } else { preview::effects(&admin, describe).await? };

    if options.dry_run {
        let current = admin.describe_topic(&name).await?.partitions.len();
        admin.validate_configs(&owner, &changes).await?;
        if options.partitions.is_some_and(|new| new as usize <= current) {
            let size = humanize::count(current, "partition");
            return Err(Failure::Failed(format!("topic {name} has {size}, and can only grow")));
        }

        effects.extend(remark_on_compaction_lag(&admin, &name, &settings).await);
        let steps = changes.iter().map(|change| match change {
            ConfigChange::Set(key, value) => format!("Sets {key}={value}."),
            ConfigChange::Delete(key) => format!("Resets {key} to its default."),
        });
        let growth =
            options.partitions.map(|new| format!("Goes from {current} to {new} partitions; keys will move."));
        return preview::report(
            &Vec::from_iter(steps.chain(effects).chain(growth)),
            Some("leave out --dry-run"),
        );
    }

    if !changes.is_empty() {
        let began = now();
        let undo = admin.alter_configs_with_undo(&owner, &changes).await?;
        if deletes && let Some(undo) = undo {
            effects.push(undo::of_retention(&name, undo, began));
        }
        effects.extend(remark_on_compaction_lag(&admin, &name, &settings).await);
        preview::report(&effects, None)?;
    }

    if let Some(partitions) = options.partitions {
        admin.create_partitions(&name, partitions).await?;
        let moved_keys = format!(
            "Topic {name} has {partitions} partitions now, so keys will move. Their earlier records stay where \
             they are: new ones may be read before them, and don't replace them in compaction."
        );
        preview::report(&[moved_keys], None)?;

        let count = usize::try_from(partitions).unwrap_or(usize::MAX);
        let has_all_leaders = |topic: Result<TopicMetadata, ClientError>| {
            topic.is_ok_and(|topic| {
                let led = topic.partitions.values().filter(|partition| partition.leader.is_some());
                led.count() >= count
            })
        };
        await_metadata(&admin, &name, has_all_leaders).await;
    }
    Ok(())
}

async fn delete(Delete { several, dry_run }: Delete) -> Result<(), Failure> {
    let admin = several.bootstrap.admin().await?;
    if dry_run {
        return preview_deletion(&admin, &several).await;
    }

    let names = several.distinct();
    let losses = topic_delete::losses(&admin, &names).await;
    let mut errors = Vec::new();
    for name in names {
        match admin.delete_topic_with_undo(name).await {
            Ok(undo) => {
                topic_delete::report(name, losses.get(name), undo);
                await_metadata(&admin, name, |topic| topic.is_err()).await;
            }
            Err(error) => errors.push(error),
        }
    }
    several.conclude("deleted", errors)
}

/// Fails where the deletion would fail.
async fn preview_deletion(admin: &Admin, several: &Several) -> Result<(), Failure> {
    let mut effects = Vec::new();
    let mut obstacles = Vec::new();
    for outcome in topic_delete::dry_run(admin, &several.distinct()).await? {
        match outcome {
            Ok(effect) => effects.push(effect),
            Err(obstacle) => obstacles.push(obstacle),
        }
    }

    if !effects.is_empty() {
        preview::report(&effects, Some("leave out --dry-run"))?;
    }
    several.conclude("deleted", obstacles)
}
