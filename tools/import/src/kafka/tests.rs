//! The parsers on records in Kafka's layouts, and on mutations of them.

use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
use loggos_protocol::ids::{
    BrokerId, GroupId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicName,
};
use loggos_protocol::registry::transaction::Producer;
use proptest::prelude::*;
use proptest::sample::Index;

use super::metadata::{Metadata, Partition};
use super::plan::Plan;
use super::reader::Decoded;
use super::registry::Registry;
use super::{fuzz, kraft, offsets, transactions};

const ID: [u8; 16] = [7; 16];
const ONE: [u8; 5] = [2, 0, 0, 0, 1];
const OFFSET_KEY: &[u8] = b"\0\x01\0\x01g\0\x01t\0\0\0\0";
const TRANSACTION_KEY: &[u8] = b"\0\0\0\x01x";

fn metadata_record(kind: u8, version: u8, fields: &[&[u8]]) -> Vec<u8> {
    [&[1, kind, version][..], &fields.concat()].concat()
}

fn topic() -> Vec<u8> {
    metadata_record(2, 0, &[b"\x02t", &ID, &[0]])
}

/// The topic `t` in leader epoch 5, which a change raises, and one of each kind of config.
fn history() -> Vec<Vec<u8>> {
    let epochs = [0, 0, 0, 1, 0, 0, 0, 5, 0, 0, 0, 9];
    vec![
        topic(),
        metadata_record(3, 2, &[&[0; 4], &ID, &ONE, &ONE, &[1, 1], &epochs, &[2], &ID, &[0]]),
        metadata_record(5, 2, &[&[0; 4], &ID, &[3, 0, 1, 1, 1, 4], &[0xff; 4], &[6, 5], &ONE]),
        metadata_record(4, 0, &[b"\x02\x02t\x0dretention.ms\x03-1\0"]),
        metadata_record(11, 0, &[b"\x02u\x02\x02a\x02b\x02c\0\0\x10\0\0"]),
        metadata_record(
            14,
            0,
            &[b"\x02\x05user\x02u\0\x13producer_byte_rate", &1e7f64.to_be_bytes(), &[0, 0]],
        ),
        metadata_record(18, 0, &[&ID, b"\x02\x02t\x04\x07User:u\x02*\x03\x02\0"]),
    ]
}

fn offset_value(offset: u8) -> Vec<u8> {
    [&[0, 3][..], &i64::from(offset).to_be_bytes(), &[0; 6], &[0; 8]].concat()
}

/// PrepareCommit in protocol version 2, at the last epoch of producer 1, whose successor is 2.
fn exhausted_transaction() -> Vec<u8> {
    let id = 1i64.to_be_bytes();
    let next = 2i64.to_be_bytes();
    let tags = [&[2u8, 1, 8][..], &next, &[2, 2, 0, 2]].concat();
    [&[0, 1][..], &id, &[0x7f, 0xff, 0, 0, 9, 0, 2], b"\x02\x02t", &ONE, &[0], &[0; 16], &tags].concat()
}

fn batch(key: &[u8], value: Option<&[u8]>, producer: Option<i64>) -> Batch {
    let epoch = ProducerEpoch::new(0);
    let base_sequence = Sequence::new(0);
    let producer = producer.map(|id| BatchProducer { id: ProducerId::new(id), epoch, base_sequence });
    let options = BatchOptions { transactional: producer.is_some(), producer, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    builder.push(&RecordView { timestamp: Timestamp::new(0), key: Some(key), value, headers: &[] });
    builder.build()
}

fn replay(records: &[Vec<u8>]) -> Decoded<Metadata> {
    let mut replay = kraft::Replay::default();
    for value in records {
        let mut batch = batch(b"", Some(value), None);
        batch.header.base_offset = replay.end();
        replay.log_batch(&batch)?;
    }
    replay.finish()
}

#[test]
fn metadata_records_are_applied_and_removed() {
    let metadata = replay(&history()).unwrap();
    let partition = &metadata.topics[&TopicName::new("t")].partitions[&PartitionId::new(0)];
    assert_eq!((partition.leader_epoch.raw(), partition.isr.len()), (6, 0));
    assert_eq!(partition.complete_replicas(|_| true), [BrokerId::new(1)]);
    let user = &metadata.client_configs["/config/users/u"];
    assert_eq!(user["SCRAM-SHA-512"], "salt=YQ==,stored_key=Yg==,server_key=Yw==,iterations=4096");
    assert_eq!(user["producer_byte_rate"], "10000000");
    assert_eq!(metadata.acls["/kafka-acl-extended/prefixed/Topic/t"].len(), 1);
    let removals = [
        metadata_record(9, 0, &[&ID, &[0]]),
        metadata_record(19, 0, &[&ID, &[0]]),
        metadata_record(22, 0, &[b"\x02u\x02\0"]),
        metadata_record(14, 0, &[b"\x02\x05user\x02u\0\x13producer_byte_rate", &[0; 8], &[1, 0]]),
    ];
    let emptied = replay(&[history(), removals.to_vec()].concat()).unwrap();
    assert_eq!(Metadata { position: (0, 0), ..emptied }, Metadata::default());
}

#[test]
fn only_an_ended_metadata_transaction_counts() {
    let [begin, end, abort] = [23, 24, 25].map(|kind| metadata_record(kind, 0, &[&[0]]));
    let topics =
        |last: &[Vec<u8>]| replay(&[&[begin.clone(), topic()][..], last].concat()).unwrap().topics.len();
    assert_eq!([topics(&[end]), topics(&[abort]), topics(&[])], [1, 0, 0]);
}

#[test]
fn what_is_unknown_or_missing_is_refused_by_name() {
    let error = |record| replay(&[record]).unwrap_err().to_string();
    assert_eq!(
        error(metadata_record(3, 3, &[])),
        "PartitionRecord version 3 is unknown; the formats up to Kafka 4.4 are supported"
    );
    assert_eq!(
        error(metadata_record(99, 0, &[])),
        "metadata record type 99 is unknown; the formats up to Kafka 4.4 are supported"
    );
    assert!(
        error(metadata_record(12, 0, &[b"\x11metadata.version\0\x63\0"]))
            .contains("metadata.version level 99")
    );
    let error = offsets::Replay::default().batch(&batch(OFFSET_KEY, Some(&[0, 5]), None)).unwrap_err();
    assert!(error.to_string().starts_with("OffsetCommitValue version 5"));
    let mut late = batch(b"", Some(&topic()), None);
    late.header.base_offset = Offset::new(8);
    let error = kraft::Replay::of_snapshot(Offset::new(7), 1).log_batch(&late).unwrap_err();
    assert_eq!(error.to_string(), "the records from offset 7 are missing");
    assert!(kraft::Replay::of_snapshot(Offset::new(7), 1).finish().is_err());
}

#[test]
fn the_last_leader_comes_before_other_eligible_replicas() {
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId::new).collect::<Vec<_>>();
    let stopped = Partition { elr: ids(&[2, 3]), last_known_elr: ids(&[3]), ..Partition::default() };
    assert_eq!(stopped.complete_replicas(|_| true), ids(&[3]));
    assert_eq!(stopped.complete_replicas(|broker| broker.raw() != 3), ids(&[2]));
    let crashed = Partition { elr: ids(&[2]), ..stopped };
    assert_eq!(crashed.complete_replicas(|broker| broker.raw() != 2), ids(&[]));
}

#[test]
fn the_latest_commit_in_the_log_wins() {
    let commit = |offset, producer| batch(OFFSET_KEY, Some(&offset_value(offset)), producer);
    let end = |id, committed| {
        let producer_id = ProducerId::new(id);
        let producer_epoch = ProducerEpoch::new(0);
        Marker { producer_id, producer_epoch, committed, coordinator_epoch: 0 }.to_batch(Timestamp::new(0))
    };
    let after = |batches: &[Batch]| {
        let mut replay = offsets::Replay::default();
        batches.iter().for_each(|batch| replay.batch(batch).unwrap());
        let groups = replay.finish();
        let commits = &groups.get(&GroupId::new("g"))?.offsets[&TopicName::new("t")][&PartitionId::new(0)];
        Some((commits.committed.as_ref()?.offset.raw(), commits.pending.len()))
    };
    assert_eq!(after(&[commit(1, None), commit(2, Some(7))]), Some((1, 1)));
    assert_eq!(after(&[commit(1, None), commit(2, Some(7)), end(7, false)]), Some((1, 0)));
    assert_eq!(after(&[commit(2, Some(7)), commit(3, None), end(7, true)]), Some((3, 0)));
    assert_eq!(after(&[commit(2, Some(7)), commit(3, Some(8)), end(8, true), end(7, true)]), Some((3, 0)));
    assert_eq!(after(&[commit(1, None), batch(OFFSET_KEY, None, None)]), None);
}

#[test]
fn each_share_group_is_named_unless_it_was_deleted() {
    let mut replay = offsets::Replay::default();
    let value = Some(&[0, 0][..]);
    for (kind, group, value) in [(11, b'a', value), (15, b'b', value), (11, b'c', value), (11, b'c', None)] {
        replay.batch(&batch(&[0, kind, 0, 1, group], value, None)).unwrap();
    }

    let notes = Registry::new(&Plan { groups: replay.finish(), ..Plan::default() }).left_behind;
    let named = Vec::from_iter(notes.iter().filter_map(|note| note.split(';').next()));
    assert_eq!(named, ["share group a", "share group b"]);
}

#[test]
fn a_producer_whose_epochs_are_exhausted_goes_on_with_its_next_id() {
    let mut all = transactions::Transactions::new();
    transactions::replay(&mut all, &batch(TRANSACTION_KEY, Some(&exhausted_transaction()), None)).unwrap();
    let record = all.values().next().unwrap();
    assert_eq!(
        (record.producer, record.previous),
        (Producer::new(2, 0), Some(Producer::new(1, i16::MAX - 1)))
    );
    assert_eq!((record.state.name(), record.participants.iter().count()), ("PrepareCommit", 1));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn mutated_records_never_panic(changes in prop::collection::vec(any::<(Index, u8)>(), 1..6)) {
        let metadata = history().into_iter().map(|value| (&b""[..], value));
        let records = metadata.chain([(OFFSET_KEY, offset_value(1)), (TRANSACTION_KEY, exhausted_transaction())]);
        let framed = |field: &[u8]| [&[field.len() as u8][..], field].concat();
        let mut bytes: Vec<u8> = records.flat_map(|(key, value)| [framed(key), framed(&value)].concat()).collect();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        fuzz(&bytes);
    }
}
