//! A queue's dead-letter topic. Only brokers write to it, so the oracle has no history of it.

use std::collections::BTreeSet;

use loggos_protocol::batch::{self, Record};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;

use super::queue::{Acknowledgement, DELIVERY_LIMIT};
use super::{admin, consumer, routing};
use crate::oracle::PartitionId;
use crate::plan::TopicPlan;
use crate::world::World;

pub fn topic_name(queue: &TopicPlan) -> String {
    format!("dlq.{}", queue.name)
}

pub async fn create_topic(world: &World, queue: &TopicPlan) {
    let topic = TopicPlan { name: topic_name(queue), partitions: 1, ..queue.clone() };
    let mut configs = topic.configs();
    configs.push(("errors.deadletterqueue.group.enable", "true".to_owned()));
    admin::create_unchecked_topic(world, &topic, configs).await;
}

/// Checks all letters; `None` while a record lacks the letter that is due.
pub async fn check(world: &World, queue: &TopicPlan) -> Option<()> {
    let partitions = world.oracle().partitions_of(queue);
    let mut lettered = BTreeSet::new();
    for letter in read_all(world, queue).await? {
        let partition = partitions[header(&letter, "partition") as usize];
        let offset = header(&letter, "offset");

        let is_first = lettered.insert((partition, offset));
        assert!(is_first, "{}-{}: offset {offset} has a second letter", queue.name, partition.1);
        check_letter(world, partition, offset, &letter);
    }

    for partition in partitions {
        let given_up = world.oracle().histories[&partition].given_up.clone();
        if let Some(offset) = given_up.iter().find(|offset| !lettered.contains(&(partition, **offset))) {
            world.note(format_args!("{}-{}: offset {offset} has no letter", queue.name, partition.1));
            return None;
        }
    }
    Some(())
}

fn check_letter(world: &World, partition: PartitionId, offset: i64, letter: &Record) {
    let oracle = world.oracle();
    let history = &oracle.histories[&partition];
    assert!(!history.accepted.contains(&offset), "{history}: offset {offset} is accepted, and has a letter");

    if Acknowledgement::of(&history.topic, offset) == Acknowledgement::Reject {
        world.reach("queue: a letter of a rejected record");
    } else {
        let attempts = header(letter, "delivery.count");
        assert!(
            attempts >= DELIVERY_LIMIT.into(),
            "{history}: {offset} has a letter after {attempts} attempts"
        );
        world.reach("queue: a letter of an exhausted record");
    }

    if letter.value.is_none() && history.may_be_deleted(offset) {
        world.reach("queue: a letter of a deleted record");
        return;
    }
    let is_whole = history.record_at(offset).is_some_and(|sent| sent.matches(letter));
    assert!(is_whole, "{history}: the letter of offset {offset} differs from its record");
}

fn header(letter: &Record, name: &str) -> i64 {
    let key = format!("__dlq.errors.{name}");
    let header = letter.headers.iter().find(|header| header.key == key.as_str()).expect("a letter's header");
    str::from_utf8(header.value.as_ref().unwrap()).unwrap().parse().unwrap()
}

async fn read_all(world: &World, queue: &TopicPlan) -> Option<Vec<Record>> {
    let partition = (*routing::any_metadata(world).await?.topics.get(&topic_name(queue))?, 0);
    let (mut leader, _) = routing::leader(world, partition).await?;

    let mut letters = Vec::new();
    let mut position = 0;
    loop {
        let request = FetchPartition::default().with_fetch_offset(position);
        let fetched = consumer::fetch_once(&mut leader, partition, request).await?;
        ErrorCode::new(fetched.error_code).ok().ok()?;

        for batch in batch::split(fetched.records.unwrap_or_default()).map(Result::unwrap) {
            letters.extend(batch::records(&batch).unwrap().map(Result::unwrap));
            position = batch.header.next_offset().raw();
        }
        if position >= fetched.high_watermark {
            return Some(letters);
        }
    }
}
