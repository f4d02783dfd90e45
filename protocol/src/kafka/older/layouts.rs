//! The older versions that differ from the oldest current one only by some fields.

use bytes::BufMut;

use super::rewriter::Field::{self, Fixed, Insert, List, Omit, Rest, Tags, Text, With};
use super::rewriter::Rewriter;
use crate::kafka::cursor::Malformed;
use crate::kafka::{ApiKey, ErrorCode};

/// The `ConfigSource` of a config that nobody has set.
const DEFAULT_CONFIG: u8 = 5;

const UNCHANGED: &[Field] = &[Rest];
const ERROR_CODE: Field = Fixed(2);
const PARTITION: Field = Fixed(4);
const TIMEOUT: Field = Fixed(4);
const THROTTLE_TIME: Field = Fixed(4);
const RESOURCE_TYPE: Field = Fixed(1);
const INTEGERS: Field = List(&[Fixed(4)]);
const FALSE: Field = Insert(&[0]);

const NO_GENERATION: Field = Insert(&[0xff; 4]);
const NO_MEMBER: Field = Insert(&[0; 2]);
const DEFAULT_RETENTION: Field = Insert(&[0xff; 8]);
const COMMIT_0: &[Field] = &[Text, NO_GENERATION, NO_MEMBER, DEFAULT_RETENTION, Rest];
/// An offset loses its client's timestamp, since the broker's clock decides when it expires.
const COMMITTED_1: &[Field] = &[PARTITION, Fixed(8), Omit(&Fixed(8)), Text];
const COMMIT_1: &[Field] = &[Text, Fixed(4), Text, DEFAULT_RETENTION, List(&[Text, List(COMMITTED_1)])];
const OFFSETS_0: &[Field] = &[List(&[Text, List(&[PARTITION, With(committed_offset)])])];

/// A name, the counts of partitions and replicas, assignments and configs.
const NEW_TOPIC: &[Field] = &[Text, Fixed(6), List(&[PARTITION, INTEGERS]), List(&[Text, Text])];
/// `validate_only` is false.
const CREATE_TOPICS_0: &[Field] = &[List(NEW_TOPIC), TIMEOUT, FALSE];
const CREATED_TOPICS_0: &[Field] = &[Omit(&THROTTLE_TIME), List(&[Text, ERROR_CODE, Omit(&Text)])];
const WITHOUT_THROTTLE_TIME: &[Field] = &[Omit(&THROTTLE_TIME), Rest];

const NO_CURRENT_EPOCH: Field = Insert(&[0xff; 4]);
const EPOCH: Field = Fixed(4);
const EPOCHS: &[Field] = &[List(&[Text, List(&[PARTITION, NO_CURRENT_EPOCH, EPOCH])])];
const EPOCH_END_0: &[Field] = &[ERROR_CODE, PARTITION, Omit(&EPOCH), Fixed(8)];
const EPOCH_ENDS_0: &[Field] = &[Omit(&THROTTLE_TIME), List(&[Text, List(EPOCH_END_0)])];

/// The producer's id and epoch with the result, the topics, and the coordinator's epoch.
const MARKER: &[Field] = &[Fixed(11), List(&[Text, INTEGERS, Tags]), EPOCH, Tags];
const MARKERS: &[Field] = &[List(MARKER), Tags];
const WRITTEN_TOPIC: &[Field] = &[Text, List(&[PARTITION, ERROR_CODE, Tags]), Tags];
const WRITTEN_MARKERS: &[Field] = &[List(&[Fixed(8), List(WRITTEN_TOPIC), Tags]), Tags];

/// Version 0 knows only literal patterns, so its filters must neither list nor delete prefixed ones.
const LITERAL: Field = Insert(&[3]);
const NO_PATTERN: Field = Omit(&Fixed(1));
/// A resource, then a principal, a host, and the operation with the permission.
const ACL: &[Field] = &[RESOURCE_TYPE, Text, LITERAL, Text, Text, Fixed(2)];
const ACLS: &[Field] = &[List(ACL)];
const RESOURCE_ACLS: &[Field] = &[RESOURCE_TYPE, Text, NO_PATTERN, List(&[Text, Text, Fixed(2)])];
const DESCRIBED_ACLS: &[Field] = &[THROTTLE_TIME, ERROR_CODE, Text, List(RESOURCE_ACLS)];
const DELETED_ACL: &[Field] = &[ERROR_CODE, Text, RESOURCE_TYPE, Text, NO_PATTERN, Text, Text, Fixed(2)];
const DELETED_ACLS: &[Field] = &[THROTTLE_TIME, List(&[ERROR_CODE, Text, List(DELETED_ACL)])];

/// `include_synonyms` is false.
const DESCRIBE_CONFIGS: &[Field] = &[List(&[RESOURCE_TYPE, Text, List(&[Text])]), FALSE];
const SYNONYMS: Field = List(&[Text, Text, Fixed(1)]);
/// A name, a value, and whether it is read-only, the default, and sensitive.
const CONFIG: &[Field] = &[Text, Text, Fixed(1), With(is_default), Fixed(1), Omit(&SYNONYMS)];
const DESCRIBED_CONFIGS: &[Field] =
    &[THROTTLE_TIME, List(&[ERROR_CODE, Text, RESOURCE_TYPE, Text, List(CONFIG)])];

/// The steps that upgrade a request, and those that downgrade its response.
pub(super) const fn of(key: ApiKey, version: i16) -> Option<(&'static [Field], &'static [Field])> {
    Some(match (key, version) {
        (ApiKey::OffsetCommit, 0) => (COMMIT_0, UNCHANGED),
        (ApiKey::OffsetCommit, 1) => (COMMIT_1, UNCHANGED),
        (ApiKey::OffsetFetch, 0) => (UNCHANGED, OFFSETS_0),
        (ApiKey::CreateTopics, 0) => (CREATE_TOPICS_0, CREATED_TOPICS_0),
        (ApiKey::CreateTopics, 1) | (ApiKey::DeleteTopics, 0) => (UNCHANGED, WITHOUT_THROTTLE_TIME),
        (ApiKey::OffsetForLeaderEpoch, 0) => (EPOCHS, EPOCH_ENDS_0),
        (ApiKey::OffsetForLeaderEpoch, 1) => (EPOCHS, WITHOUT_THROTTLE_TIME),
        (ApiKey::WriteTxnMarkers, 0) => (MARKERS, WRITTEN_MARKERS),
        (ApiKey::DescribeAcls, 0) => (ACL, DESCRIBED_ACLS),
        (ApiKey::CreateAcls, 0) => (ACLS, UNCHANGED),
        (ApiKey::DeleteAcls, 0) => (ACLS, DELETED_ACLS),
        (ApiKey::DescribeConfigs, 0) => (DESCRIBE_CONFIGS, DESCRIBED_CONFIGS),
        (ApiKey::AlterReplicaLogDirs | ApiKey::DescribeLogDirs, 0) => (UNCHANGED, UNCHANGED),
        _ => return None,
    })
}

/// An offset, its metadata and its error code. Version 0 reports a missing offset as an error.
fn committed_offset(rewriter: &mut Rewriter<'_>) -> Result<(), Malformed> {
    let offset = rewriter.source.i64()?;
    rewriter.out.put_i64(offset);
    rewriter.text()?;

    let code = ErrorCode::new(rewriter.source.i16()?);
    let is_missing = code.is_none() && offset == -1;
    rewriter.out.put_i16(if is_missing { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION } else { code }.raw());
    Ok(())
}

/// Version 0 has a flag in place of a config's source.
fn is_default(rewriter: &mut Rewriter<'_>) -> Result<(), Malformed> {
    let [source] = rewriter.source.array()?;
    rewriter.out.put_u8(u8::from(source == DEFAULT_CONFIG));
    Ok(())
}
