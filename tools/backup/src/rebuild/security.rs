//! Keeps a secured cluster closed. A server starts in the mode that its data directory has, and a broker
//! without a coordinator then follows the policy in the registry. So a rebuild stores `required` in both.

use std::path::Path;

use loggos_trust::{ClusterSecret, Mode, Policy};

use super::error::RebuildError;
use super::plan::Plan;
use super::server::Server;

/// The policy that the local server must have before it starts; `None` for an open cluster.
///
/// It keeps the server's own epoch, so that a newer policy of another server still replaces it.
pub fn required_policy(
    server: &Server,
    plan: &Plan,
    secret_file: Option<&Path>,
) -> Result<Option<Policy>, RebuildError> {
    if !plan.security.is_required {
        return Ok(None);
    }

    let own = server.trust.policy();
    let epoch = own.as_ref().map_or(0, |own| own.epoch);
    // An open server's secret may come from a start on an empty data directory, and so be unknown to the
    // others.
    let secret = match (own, secret_file) {
        (_, Some(file)) => ClusterSecret::read(file)?,
        (Some(own), None) if own.mode == Mode::Required => own.secret,
        _ => return Err(RebuildError::NoSecret),
    };
    Ok(Some(Policy { epoch, mode: Mode::Required, was_opened: false, secret }))
}

/// Refuses to seal the registry's policy with a secret that other brokers may have replaced since.
pub fn check_secret_is_current(server: &Server, plan: &Plan) -> Result<(), RebuildError> {
    let epoch = server.trust.policy().map_or(0, |own| own.epoch);
    if plan.security.is_required && epoch < plan.security.epoch {
        return Err(RebuildError::OutdatedSecret);
    }
    Ok(())
}

/// The registry's policy. Its epoch is above that of every server, so that all apply it.
pub fn sealed_record(policy: Policy, plan: &Plan) -> Vec<u8> {
    Policy { epoch: plan.security.epoch.saturating_add(1), ..policy }.seal()
}
