//! The tagged field with which DescribeLogDirs lists this broker's stray logs, and AlterReplicaLogDirs
//! deletes them.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::kafka::strays::{DropRequest, DropResponse, StrayFacts, StrayPage};
use loggos_protocol::tiering::Tagged;

use crate::api::guard::Denial;
use crate::log::{DeletionReason, LogError};
use crate::partition::ReplicaManager;
use crate::stats::strays::{KeptStray, in_directory, needing_attention};
use crate::tasks;

/// The most stray logs in one response, so that the list fits into a tagged field.
const PAGE_MAX: usize = 1000;

#[derive(Debug, thiserror::Error)]
enum DropError {
    #[error("it has changed since it was listed, or is no longer set aside")]
    Changed,
    #[error("its disk hangs")]
    Hung,
    #[error("its deletion was interrupted")]
    Interrupted,
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Lists one page of stray logs: those whose directory names sort after `after`.
pub(super) fn page(table: &ReplicaManager, after: &[u8]) -> Bytes {
    let mut strays: Vec<StrayFacts> = needing_attention(table).into_iter().map(|kept| kept.facts).collect();
    strays.retain(|stray| stray.directory.as_bytes() > after);
    strays.sort_unstable_by(|a, b| a.directory.cmp(&b.directory));
    strays.truncate(PAGE_MAX);
    StrayPage(strays).to_bytes()
}

/// The audit log's lines for a request to delete stray logs.
pub(super) fn actions(request: &Bytes) -> Vec<String> {
    let Some(DropRequest(strays)) = DropRequest::from_bytes(request) else { return Vec::new() };
    strays
        .iter()
        .map(|stray| format!("drop the stray {} of {} bytes", stray.directory, stray.bytes))
        .collect()
}

/// The audit log's errors for a response to the deletion of stray logs.
pub(super) fn errors(response: &Bytes) -> Vec<String> {
    DropResponse::from_bytes(response).unwrap_or_default().errors
}

/// The response to a client that may not drop strays. AlterReplicaLogDirs has no error code of its own.
pub(super) fn denied(denial: &Denial) -> Bytes {
    refusal(denial.message.as_deref().unwrap_or("the request is not authorized"))
}

fn refusal(reason: &str) -> Bytes {
    let mut response = DropResponse::default();
    response.errors.push(reason.to_owned());
    response.to_bytes()
}

/// Deletes the stray logs that a request names. A failure for one log doesn't stop the deletion of the
/// others.
pub(super) async fn drop_requested(table: &ReplicaManager, request: &Bytes) -> Bytes {
    let Some(DropRequest(requested)) = DropRequest::from_bytes(request) else {
        return refusal("this broker can't read the request");
    };

    let mut response = DropResponse::default();
    for listed in requested {
        // The request only selects among the stray logs that this broker knows, so a path from a client is
        // never used on the disk.
        let result = match in_directory(table, &listed.directory) {
            Some(kept) => drop_stray(kept, &listed).await,
            None => Err(DropError::Changed),
        };
        match result {
            Ok(()) => response.dropped += 1,
            Err(error) => response.errors.push(format!("{}: {error}", listed.directory)),
        }
    }
    response.to_bytes()
}

/// Deletes a stray log, which may be the last copy of acknowledged records. That is acceptable because an
/// operator who may alter the cluster has asked for it, and has named the log with its current size and
/// cause.
async fn drop_stray(kept: KeptStray, listed: &StrayFacts) -> Result<(), DropError> {
    let KeptStray { dir, stray, facts } = kept;
    let evidence = DeletionReason::of_request(listed, &facts).ok_or(DropError::Changed)?;

    let owner = Arc::clone(&dir);
    let delete = move || owner.drop_stray(&stray, evidence).map_err(DropError::Log);

    let outcome = dir.unless_hung(tasks::blocking(DropError::Interrupted, delete)).await;
    outcome.unwrap_or(Err(DropError::Hung))
}
