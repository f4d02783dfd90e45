//! Logs the errors in responses that a retry won't fix, because many clients show such errors late or never.

use std::fmt::Display;

use loggos_protocol::kafka::ErrorCode;

use super::RequestContext;
use crate::rejection_log::{self, ClientRejection, RejectionKind};

/// The most characters that are logged of the description of what failed. The description contains names that
/// the client chose, and so could be very long.
const DESCRIPTION_MAX: usize = 600;

impl RequestContext {
    /// Logs that `what` failed with `code`, if that error needs an operator's attention.
    #[inline]
    pub(super) fn log_error(&self, code: ErrorCode, what: impl Display) {
        if let Some(remedy) = remedy(code) {
            self.log_error_with(code, what, remedy);
        }
    }

    /// Logs that `what` failed with `code`, together with `remedy`, the caller's advice to the operator.
    pub(super) fn log_error_with(&self, code: ErrorCode, what: impl Display, remedy: impl Display) {
        let what = what.to_string().replace(char::is_control, " ");
        let what = format_args!("{code} for {what:.DESCRIPTION_MAX$}");
        rejection_log::report(
            self.connection.peer,
            self.client_id(),
            &ClientRejection::new(RejectionKind::ErrorCode(code.raw()), what, remedy),
        );
    }
}

/// The advice to log for the operator with an error; `None` for errors that clients handle by themselves.
const fn remedy(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::MESSAGE_TOO_LARGE => "send smaller batches, or raise the topic's max.message.bytes",
        ErrorCode::INVALID_TIMESTAMP => {
            "check the client's clock and that it counts milliseconds, or raise the topic's message.timestamp.before.max.ms \
             and message.timestamp.after.max.ms"
        }
        ErrorCode::NOT_ENOUGH_REPLICAS => {
            "start the brokers that are down, or lower the topic's min.insync.replicas"
        }
        ErrorCode::CORRUPT_MESSAGE | ErrorCode::INVALID_RECORD | ErrorCode::UNSUPPORTED_COMPRESSION_TYPE => {
            "the batch is not valid; check the client's version and what lies between it and the broker"
        }
        ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT => {
            "Produce takes message formats 0 and 1 only up to version 2; check the client's version setting"
        }
        ErrorCode::KAFKA_STORAGE_ERROR => {
            "free space on the broker's disk, and check that the partition's directory is writable"
        }
        ErrorCode::INVALID_REQUIRED_ACKS => "set acks to 0, 1 or all",
        ErrorCode::INVALID_TXN_STATE => {
            "abort the transaction, and send a transactional producer's records only within one"
        }
        ErrorCode::INVALID_SESSION_TIMEOUT => {
            "set session.timeout.ms between the broker's group.min.session.timeout.ms and group.max.session.timeout.ms"
        }
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            "give all members a partition.assignment.strategy in common, and other kinds of clients another group.id"
        }
        ErrorCode::GROUP_ID_NOT_FOUND => {
            "use group.protocol=classic or another group.id, or see group.consumer.migration.policy"
        }
        ErrorCode::GROUP_MAX_SIZE_REACHED => {
            "run fewer members, or raise group.max.size or group.consumer.max.size"
        }
        ErrorCode::FENCED_INSTANCE_ID | ErrorCode::UNRELEASED_INSTANCE_ID => {
            "give each running member a group.instance.id of its own"
        }
        ErrorCode::UNSUPPORTED_ASSIGNOR => "set group.remote.assignor to uniform or range",
        ErrorCode::INVALID_REGULAR_EXPRESSION => "subscribe with a pattern in RE2's syntax",
        ErrorCode::OFFSET_METADATA_TOO_LARGE => "commit less metadata, or raise offset.metadata.max.bytes",
        ErrorCode::INVALID_COMMIT_OFFSET_SIZE => "raise loggos.group.offsets.max, or delete unused groups",
        _ => return None,
    })
}
