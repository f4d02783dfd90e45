//! The findings about clients that are refused for their requests' versions.

use std::collections::BTreeMap;

use loggos_protocol::facts::RefusedClient;
use loggos_protocol::ids::Timestamp;

use super::finding::{Finding, Severity};
use super::humanize::elapsed;
use super::kind::Kind;

const REMEDY: &str = "Change the client's version setting, or the client. docs/reference/api-versions.md lists \
                      what is served. This finding goes 15 minutes after the last refusal.";

/// One finding for each client, with its last refusal by any broker.
pub fn findings<'a>(refusals: impl Iterator<Item = &'a RefusedClient>, now: Timestamp) -> Vec<Finding> {
    let mut refusals = Vec::from_iter(refusals);
    refusals.sort_by_key(|refusal| refusal.at);
    let last = BTreeMap::from_iter(refusals.into_iter().map(|refusal| (&refusal.name, refusal)));

    let finding = |RefusedClient { name, reason, at, .. }: &RefusedClient| {
        let ago = elapsed(*at, now);
        // The client chooses its id, so it is quoted and escaped.
        let message =
            format!("Client {:?} at {} was refused {ago} ago, as {reason}.", name.client_id, name.host);
        Finding::new(Severity::Warning, Kind::RefusedClient, message, REMEDY)
    };
    last.into_values().map(finding).collect()
}
