//! `loggos group redrive`: returns a share group's dead letters to it.
//!
//! The progress is the start offsets of a second share group, because those never expire. It is stored after
//! the records are returned, so a crash may repeat some and never skips one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use clap::Args;
use loggos_client::admin::Admin;
use loggos_client::{ClientError, Message, OffsetSpec, Producer, ProducerConfig, Record, SimpleConsumer};
use loggos_inspect::model::humanize::count;
use loggos_inspect::model::share::REDRIVE_SUFFIX;
use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_runtime::terminal;

use crate::group_configure::DEAD_LETTER_TOPIC;
use crate::{Failure, ends};

const HEADER_PREFIX: &str = "__dlq.errors.";
/// The letters of one request. A partition takes only so many waiting records, and all of a request or none.
const LETTERS_MAX: usize = 500;
const FETCH_BYTES: usize = 256 * 1024;

/// How letters are returned.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Produce the letters' copies to their source partitions instead, where every group sees them. This
    /// also works after retention has deleted the originals
    #[arg(long)]
    republish: bool,

    /// Only count the letters that would be returned
    #[arg(long)]
    dry_run: bool,
}

/// A record of the dead-letter topic.
struct Letter {
    /// Its offset there.
    at: Offset,
    source: TopicPartition,
    offset: Offset,
    copy: Option<Message>,
}

impl Letter {
    /// `None` unless it is a letter of `group`.
    fn parse(record: Record, group: &GroupId) -> Option<Self> {
        // The source's own headers come first, and may be those of an earlier letter.
        let header = |name: &str| {
            let is_named = |key: &[u8]| key.strip_prefix(HEADER_PREFIX.as_bytes()) == Some(name.as_bytes());
            std::str::from_utf8(record.headers.iter().rfind(|one| is_named(&one.key))?.value.as_deref()?).ok()
        };
        (header("group")? == group.as_str()).then_some(())?;
        let source =
            TopicPartition::new(header("topic")?, PartitionId::new(header("partition")?.parse().ok()?));
        let (at, offset) = (record.offset, Offset::new(header("offset")?.parse().ok()?));
        let copy = (record.key.is_some() || record.value.is_some()).then(|| message_of(record));
        Some(Self { at, source, offset, copy })
    }
}

fn message_of(Record { key, value, mut headers, .. }: Record) -> Message {
    headers.retain(|header| !header.key.starts_with(HEADER_PREFIX.as_bytes()));
    Message { key, value, headers, timestamp: None }
}

struct Redrive<'a> {
    admin: &'a Admin,
    group: &'a GroupId,
    progress: GroupId,
    /// The partitions that the group consumes. Whoever writes letters must not direct the operator's rights
    /// at others.
    sources: BTreeSet<TopicPartition>,
    consumer: SimpleConsumer,
    /// Only with `--republish`.
    producer: Option<Producer>,
    is_dry_run: bool,
    /// The records that this run has returned. A letter is written at least once, so it may be there twice.
    returned: BTreeMap<TopicPartition, BTreeSet<Offset>>,
    /// The source records that were fetched last.
    fetched: Option<(TopicPartition, Vec<Record>)>,
}

pub async fn run(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    let configs = admin.describe_group_configs(group).await?;
    let target = configs.into_iter().find(|one| one.name == DEAD_LETTER_TOPIC).and_then(|one| one.value);
    let Some(target) = target.filter(|name| !name.is_empty()).map(TopicName::new) else {
        let why =
            format!("group '{group}' has no dead-letter topic; see `loggos group configure --dead-letter`");
        return Err(Failure::Failed(why));
    };
    let cluster = admin.cluster();
    let producer = options.republish.then(|| {
        let config = ProducerConfig { cluster: cluster.config().clone(), ..ProducerConfig::default() };
        Producer::with_security(config.with_auto_create_topics(false), cluster.security().clone())
    });
    let mut redrive = Redrive {
        admin,
        group,
        progress: GroupId::new(format!("{group}{REDRIVE_SUFFIX}")),
        sources: admin.share_group_offsets(group).await?.into_keys().collect(),
        consumer: ends::consumer(admin),
        producer,
        is_dry_run: options.dry_run,
        returned: BTreeMap::new(),
        fetched: None,
    };
    let (progress, mut failures) = (admin.share_group_offsets(&redrive.progress).await?, Vec::new());
    for id in ends::chosen_partitions(cluster, &target, &[]).await? {
        match redrive.partition(&id, progress.get(&id).and_then(|offset| offset.start)).await {
            Err(Failure::Failed(why)) => failures.push(format!("{id}: {why}")),
            result => result?,
        }
    }
    let records = count(redrive.returned.values().map(BTreeSet::len).sum::<usize>(), "record");
    let verb = if options.republish { "republished" } else { "returned" };
    let mut out = terminal::stdout();
    writeln!(out, "{}{verb} {records} of {target}", if options.dry_run { "would have " } else { "" })?;
    out.flush()?;
    let left = "some letters are left, and the next run begins with them";
    if failures.is_empty() { Ok(()) } else { Err(Failure::Listed(left.to_owned(), failures)) }
}

impl Redrive<'_> {
    /// Returns the letters up to the present end, so that a record that fails again doesn't go in circles.
    async fn partition(&mut self, id: &TopicPartition, done: Option<Offset>) -> Result<(), Failure> {
        let end = self.consumer.offset(id, OffsetSpec::Latest).await?;
        let mut range = self.consumer.range(id, done.unwrap_or(Offset::ZERO)..end, FETCH_BYTES);
        while let Some(records) = range.read().await? {
            let letters =
                Vec::from_iter(records.into_iter().filter_map(|record| Letter::parse(record, self.group)));
            for run in letters.chunk_by(|a, b| a.source == b.source).flat_map(|run| run.chunks(LETTERS_MAX)) {
                self.return_letters(id, run).await?;
            }
            self.save(id, range.position()).await?;
        }
        Ok(())
    }

    /// Returns letters of one source partition, up to the first whose record is gone.
    async fn return_letters(&mut self, id: &TopicPartition, letters: &[Letter]) -> Result<(), Failure> {
        let source = &letters[0].source;
        if !self.sources.contains(source) {
            self.save(id, letters[0].at).await?;
            let advice = self.how_to_skip(id, letters[0].at);
            return Err(Failure::Failed(format!(
                "a letter names {source}, which the group doesn't consume; {advice}"
            )));
        }
        let (mut messages, mut gone) = (BTreeMap::new(), None);
        for letter in letters {
            if self.returned.get(source).is_some_and(|offsets| offsets.contains(&letter.offset)) {
                continue;
            }
            let Some(message) = self.message(letter).await? else {
                gone = Some(letter);
                break;
            };
            messages.insert(letter.offset, message);
        }
        let offsets = BTreeSet::from_iter(messages.keys().copied());
        match &self.producer {
            _ if self.is_dry_run || offsets.is_empty() => {}
            Some(producer) => {
                let mut deliveries = Vec::new();
                for message in messages.values() {
                    deliveries.push(producer.queue(&source.topic, Some(source.partition), message).await?);
                }
                futures::future::try_join_all(deliveries).await?;
            }
            None => self.admin.redrive(self.group, source, &offsets).await?,
        }
        self.returned.entry(source.clone()).or_default().extend(offsets);
        self.save(id, gone.map_or(letters[letters.len() - 1].at.next(), |letter| letter.at)).await?;
        let Some(Letter { at, offset, copy, .. }) = gone else { return Ok(()) };
        Err(Failure::Failed(format!(
            "record {offset} of {source} no longer exists; {}{}",
            if copy.is_some() { "return its copy with --republish, or " } else { "" },
            self.how_to_skip(id, *at)
        )))
    }

    fn how_to_skip(&self, TopicPartition { topic, partition }: &TopicPartition, letter: Offset) -> String {
        let (group, next) = (&self.progress, letter.next());
        format!(
            "skip the letter with `loggos group reset-offsets {group} --share --topic {topic}:{partition} \
             --to-offset {next} --execute`"
        )
    }

    /// What the letter stands for; `None` if that is gone. A broker would take the offset of a compacted
    /// record, or of another one in a recreated topic, and the letter would be lost.
    async fn message(&mut self, letter: &Letter) -> Result<Option<Message>, ClientError> {
        if self.producer.is_some() && letter.copy.is_some() {
            return Ok(letter.copy.clone());
        }
        let find = |(id, records): &(TopicPartition, Vec<Record>)| {
            let index = records.binary_search_by_key(&letter.offset, |record| record.offset).ok()?;
            (*id == letter.source).then(|| message_of(records[index].clone()))
        };
        if self.fetched.as_ref().and_then(find).is_none() {
            self.fetched =
                match self.consumer.fetch_available(&letter.source, letter.offset, FETCH_BYTES).await {
                    Err(ClientError::OffsetOutOfRange { .. }) => None,
                    fetched => Some((letter.source.clone(), fetched?.0.records)),
                };
        }
        let is_same = |found: &Message| {
            letter.copy.as_ref().is_none_or(|copy| (&copy.key, &copy.value) == (&found.key, &found.value))
        };
        Ok(self.fetched.as_ref().and_then(find).filter(is_same))
    }

    async fn save(&self, id: &TopicPartition, next: Offset) -> Result<(), ClientError> {
        if self.is_dry_run {
            return Ok(());
        }
        self.admin.set_share_group_offsets(&self.progress, &[(id.clone(), next)].into()).await
    }
}
