//! OffsetCommit: stores a group's offsets. It responds once they are durable in the registry.

use bytes::Bytes;
use futures::future::Either;
use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{PartitionId, Timestamp, TopicName};
use loggos_protocol::kafka::commit_in_place::{
    Commit, CommitOffset, CommitTopic, encode_commit, read_commit,
};
use loggos_protocol::kafka::group_pause::Reset;
use loggos_protocol::kafka::{ErrorCode, commit_topic_id};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_registry::clock;

use crate::api::admin::audit::failure;
use crate::api::call::PendingAuditEvent;
use crate::api::guard::RequestAuthorizer;
use crate::api::{
    AdmissionError, BrokerContext, HandlerResult, RequestAttempt, RequestContext, ResponseAction, throttling,
};
use crate::group::OffsetList;
use crate::group::event::CallingMember;
use crate::metadata::TopicView;
use crate::security::Enforcement;

/// The first version for members of KIP-848 groups.
const MEMBER_EPOCHS: i16 = 9;
/// The most partitions in one line of the audit log, which truncates long lines.
const OFFSETS_PER_ACTION: usize = 40;

pub(crate) fn begin(call: &RequestAttempt<'_>) -> Result<HandlerResult, AdmissionError> {
    let (commit, is_any_allowed) = call.admit_in_place(|request, check| {
        let mut commit = read_commit(request, call.entries_max)?;
        let is_any_allowed = check.is_none_or(|check| authorize(&mut commit, check));
        Ok((commit, is_any_allowed))
    })?;
    if !is_any_allowed {
        return Err(AdmissionError::Refused(respond(call.context, &commit.topics)));
    }

    let change = if commit.reset.is_some() { audit_reset(call, &commit) } else { None };
    Ok(HandlerResult::pending(store(call.context.clone(), commit, change)))
}

/// Builds the audit event for a commit that an admin tool has marked as an offset reset; `None` if there is
/// nothing to audit. Consumers' ordinary commits are not audited.
#[cold]
fn audit_reset(call: &RequestAttempt<'_>, commit: &Commit) -> Option<Box<PendingAuditEvent>> {
    if !call.audits_change() {
        return None;
    }

    let verb = if commit.reset == Some(Reset::AT_LEAST) { "raise" } else { "reset" };
    let group = commit.group.as_str();
    let mut actions = Vec::new();
    for CommitTopic { name, partitions, .. } in &commit.topics {
        let allowed = partitions.iter().filter(|(_, code)| *code == ErrorCode::NONE);
        let offsets = Vec::from_iter(allowed.map(|(one, _)| format!("{}={}", one.partition, one.offset)));
        for some in offsets.chunks(OFFSETS_PER_ACTION) {
            actions
                .push(format!("{verb} offsets of group {group:.249} in topic {name}: {}", some.join(", ")));
        }
    }

    let access = &call.context.access;
    let mut reasons = Vec::new();
    if access.enforcement() != Enforcement::Off {
        reasons.push(access.ruling(Read, Resource::group(group)).reason);
    }
    call.pending_change(actions, reasons)
}

/// The first error of each topic, for the audit log.
fn failures(topics: &[CommitTopic]) -> Vec<String> {
    let first_failure = |topic: &CommitTopic| {
        topic.partitions.iter().find_map(|(_, code)| failure(topic.name.as_str(), code.raw()))
    };
    topics.iter().filter_map(first_failure).collect()
}

/// Authorizes the commit, and sets the error codes of denied partitions. Returns whether any topic is
/// allowed.
fn authorize(commit: &mut Commit, check: &mut RequestAuthorizer<'_>) -> bool {
    let whole = check.deny(Read, Resource::group(commit.group.as_str()));
    let mut is_any_allowed = false;
    for topic in &mut commit.topics {
        match whole.clone().or_else(|| check.deny_topic(Read, topic.name.as_str())) {
            Some(denial) => {
                topic.partitions.iter_mut().for_each(|(_, code)| *code = ErrorCode::new(denial.code))
            }
            None => is_any_allowed = true,
        }
    }
    is_any_allowed
}

async fn store(
    context: RequestContext,
    commit: Commit,
    change: Option<Box<PendingAuditEvent>>,
) -> ResponseAction {
    // Take this commit's place in the order of the connection's requests, so that commits are applied in the
    // order of their arrival. The place is right because `RequestOrder::schedule` polls this future once
    // before the next request begins.
    let turn = context.connection.order.take_turn();
    let Commit { group, generation, member, instance, mut topics, reset } = commit;
    let caller = CallingMember { member, instance, generation };
    let accepting = || {
        let offsets = valid_offsets(&context, &mut topics);
        let client = context.committing_client();
        match reset {
            Some(reset) => Either::Left(context.groups.accept_reset(&group, reset, client, offsets)),
            None => {
                let has_member_epochs = context.version() >= MEMBER_EPOCHS;
                Either::Right(context.groups.accept_commit(
                    &group,
                    &caller,
                    has_member_epochs,
                    client,
                    offsets,
                ))
            }
        }
    };
    let done = match turn.run(accepting).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT)) {
        Ok(accepted) => accepted.durable().await,
        Err(code) => Err(code),
    };

    for CommitTopic { name, partitions, .. } in &mut topics {
        for (requested, code) in partitions {
            *code = match &done {
                _ if *code != ErrorCode::NONE => *code,
                Ok(rejected) if rejected.is_empty() => continue,
                Ok(rejected) => *rejected.get(&(name.clone(), requested.partition)).unwrap_or(code),
                Err(code) => *code,
            };
            context.log_error(*code, format_args!("a commit of group {:?}", group.as_str()));
        }
    }

    if let Some(change) = change {
        change.finish(failures(&topics));
    }
    respond(&context, &topics)
}

fn respond(context: &RequestContext, topics: &[CommitTopic]) -> ResponseAction {
    ResponseAction::Frame(encode_commit(
        &context.header,
        topics,
        throttling::time_ms(&context.throttle, &context.header),
    ))
}

/// Returns the offsets that are authorized and valid, and sets the error codes of the invalid offsets in
/// `topics`.
fn valid_offsets(context: &BrokerContext, topics: &mut [CommitTopic]) -> OffsetList {
    let view = context.metadata.view();
    let metadata_max = context.table.configs().offset_metadata_max_bytes;
    let now = clock::now();

    let mut offsets = OffsetList::with_capacity(topics.iter().map(|topic| topic.partitions.len()).sum());
    for CommitTopic { name, id, partitions } in topics {
        let found = view.topics.get(&*name).map(AsRef::as_ref);
        for (requested, code) in partitions.iter_mut().filter(|(_, code)| *code == ErrorCode::NONE) {
            match checked(found, id.as_ref(), requested, metadata_max, now) {
                Ok(offset) => offsets.push(offset),
                Err(error) => *code = error,
            }
        }
    }

    if !offsets.is_sorted_by(|a, b| a.0 < b.0) {
        // As in Kafka, the last offset counts if the request names a partition twice.
        offsets.reverse();
        offsets.sort_by(|a, b| a.0.cmp(&b.0));
        offsets.dedup_by(|a, b| a.0 == b.0);
    }
    offsets
}

/// A validated offset of a commit, with the partition that it is for.
pub(crate) type ValidatedOffset = ((TopicName, PartitionId), OffsetRecord);

/// Validates one committed offset: the partition must exist, `topic_id` (if the client has sent one) must be
/// the topic's current id, and the metadata must not be too long.
pub(crate) fn checked(
    topic: Option<&TopicView>,
    topic_id: Option<&Bytes>,
    CommitOffset { partition, offset, leader_epoch, metadata }: &CommitOffset,
    metadata_max: usize,
    now: Timestamp,
) -> Result<ValidatedOffset, ErrorCode> {
    if topic.is_some_and(|topic| !commit_topic_id::allows(topic_id, topic.id)) {
        return Err(ErrorCode::UNKNOWN_TOPIC_ID);
    }
    let topic = topic
        .filter(|topic| topic.partitions.contains_key(partition))
        .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if metadata.len() > metadata_max {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }

    let record = OffsetRecord::new(topic.id, (*offset, *leader_epoch), metadata.clone(), now);
    Ok(((topic.name.clone(), *partition), record))
}
