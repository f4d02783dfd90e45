//! Lists and deletes stray logs: logs that this broker keeps on disk but no longer serves. DescribeLogDirs
//! lists them and AlterReplicaLogDirs deletes them, each through a Loggos-only tagged field.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::kafka::strays::{DropRequest, DropResponse, StrayFacts, StrayPage};
use loggos_protocol::tiering::Tagged;

use crate::api::guard::Denial;
use crate::log::{DeletionReason, LogError};
use crate::partition::ReplicaManager;
use crate::stats::strays::{KeptStray, in_directory, needing_attention};
use crate::tasks;

/// The most stray logs (logs that are kept on disk but not served) in one response, so that the list fits
/// into a tagged field.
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

/// Encodes one page of the stray logs (kept on disk but not served) that need an operator's attention. The
/// page has those whose directory names sort after `after`.
pub(super) fn page(table: &ReplicaManager, after: &[u8]) -> Bytes {
    let mut strays: Vec<StrayFacts> = needing_attention(table).into_iter().map(|kept| kept.facts).collect();
    strays.retain(|stray| stray.directory.as_bytes() > after);
    strays.sort_unstable_by(|a, b| a.directory.cmp(&b.directory));
    strays.truncate(PAGE_MAX);
    StrayPage(strays).to_bytes()
}

/// The audit log's lines for a request to delete stray logs (logs that are kept on disk but not served).
pub(super) fn actions(request: &Bytes) -> Vec<String> {
    let Some(DropRequest(strays)) = DropRequest::from_bytes(request) else { return Vec::new() };
    strays
        .iter()
        .map(|stray| format!("drop the stray {} of {} bytes", stray.directory, stray.bytes))
        .collect()
}

/// The errors in the encoded `response` to a deletion of stray logs (kept on disk but not served), for the
/// audit log.
pub(super) fn errors(response: &Bytes) -> Vec<String> {
    DropResponse::from_bytes(response).unwrap_or_default().errors
}

/// The response's tagged field for a client that isn't authorized to delete stray logs (kept on disk but not
/// served). The denial goes into this field because AlterReplicaLogDirs has no top-level error code.
pub(super) fn denied(denial: &Denial) -> Bytes {
    refusal(denial.message.as_deref().unwrap_or("the request is not authorized"))
}

fn refusal(reason: &str) -> Bytes {
    let mut response = DropResponse::default();
    response.errors.push(reason.to_owned());
    response.to_bytes()
}

/// Deletes the stray logs (kept on disk but not served) that a request names. A failure for one log doesn't
/// stop the deletion of the others.
pub(super) async fn drop_requested(table: &ReplicaManager, request: &Bytes) -> Bytes {
    let Some(DropRequest(requested)) = DropRequest::from_bytes(request) else {
        return refusal("this broker can't read the request");
    };

    let mut response = DropResponse::default();
    for listed in requested {
        // Look up the client's directory name among the stray logs that this broker already knows. The name
        // is never used as a path, so a client can't delete anything else.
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

/// Deletes a stray log (kept on disk but not served), which may be the last copy of acknowledged records.
/// That is acceptable because an operator with Alter on the cluster has asked for it. The request must repeat
/// in `listed` the log's current size and the reason why it is stray, so a log that has changed since the
/// operator saw it is kept.
async fn drop_stray(kept: KeptStray, listed: &StrayFacts) -> Result<(), DropError> {
    let KeptStray { dir, stray, facts } = kept;
    let evidence = DeletionReason::of_request(listed, &facts).ok_or(DropError::Changed)?;

    let owner = Arc::clone(&dir);
    let delete = move || owner.drop_stray(&stray, evidence).map_err(DropError::Log);

    let outcome = dir.unless_hung(tasks::blocking(DropError::Interrupted, delete)).await;
    outcome.unwrap_or(Err(DropError::Hung))
}
