//! AlterUserScramCredentials: sets and deletes credentials, all of a user's changes or none (KIP-554).
//! Deleting a user's last credential also revokes the TLS client certificates that the cluster has issued to
//! that user.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use loggos_protocol::kafka::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use loggos_protocol::kafka::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use loggos_protocol::quota::ClientEntity;
use loggos_trust::sasl::scram::{Credential, Hash, ITERATIONS};

use crate::api::admin::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::authentication::{NAME_BYTES_MAX, credential_in, revoke_certificates};
use crate::config::Configs;
use crate::controller::AdminError;

const SALT_BYTES_MAX: usize = 1024;

/// One change of a credential in the request. `upsertion` is `None` for a deletion.
struct Alteration<'a> {
    mechanism: i8,
    upsertion: Option<&'a ScramCredentialUpsertion>,
}

/// A user's new credentials by hash function; `None` deletes the credential.
type Changes = BTreeMap<Hash, Option<Credential>>;

pub(crate) fn guard(
    request: &AlterUserScramCredentialsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AlterUserScramCredentialsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = AlterUserScramCredentialsResult::failed(denial);
        let deleted = request.deletions.iter().map(|deletion| &deletion.name);
        let users: BTreeSet<_> =
            deleted.chain(request.upsertions.iter().map(|upsertion| &upsertion.name)).collect();
        let results = users.into_iter().map(|user| failed.clone().with_user(user.clone()));
        AlterUserScramCredentialsResponse::default().with_results(results.collect())
    })
}

impl AuditedRequest for AlterUserScramCredentialsRequest {
    fn actions(&self) -> Vec<String> {
        let deleted = self.deletions.iter().map(|one| format!("delete a credential of user {}", one.name));
        deleted
            .chain(self.upsertions.iter().map(|one| format!("set a credential of user {}", one.name)))
            .collect()
    }

    fn errors(response: &AlterUserScramCredentialsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.user, result.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut users: BTreeMap<&str, Vec<Alteration>> = BTreeMap::new();
    for one in &request.deletions {
        users.entry(&one.name).or_default().push(Alteration { mechanism: one.mechanism, upsertion: None });
    }
    for one in &request.upsertions {
        users
            .entry(&one.name)
            .or_default()
            .push(Alteration { mechanism: one.mechanism, upsertion: Some(one) });
    }

    let mut results = Vec::new();
    let mut wait = Duration::ZERO;
    for (user, alterations) in users {
        let altered = alter(context, user, &alterations).await;
        if let Ok(until) = &altered {
            wait = wait.max(*until);
        }
        results.push(AlterUserScramCredentialsResult::from_result(altered).with_user(names::text(user)));
    }

    // Deleting a user's last credential revokes the user's TLS certificates, including those issued in the
    // next moments. Delay the response until that time is over, so that a certificate issued after the
    // response is valid.
    tokio::time::sleep(wait).await;
    AlterUserScramCredentialsResponse::default().with_results(results)
}

/// Applies one user's credential changes. Deleting the last credential also revokes the user's TLS
/// certificates. Returns how much longer a newly issued certificate would fall under that revocation, or
/// zero.
async fn alter(
    context: &RequestContext,
    user: &str,
    alterations: &[Alteration<'_>],
) -> Result<Duration, AdminError> {
    let store = &context.security.store;
    let changes = validate(user, alterations)?;
    let mut wait = Duration::ZERO;
    // If this deletes the user's last credential, revoke the user's TLS certificates first. A request that
    // fails between the two steps can then be repeated, because the credential still exists.
    if changes.values().all(Option::is_none) && context.trust.credentials().is_some() {
        store.catch_up().await;
        let mut left = store.user_config(user).unwrap_or_default();
        apply(&changes, &mut left)?;
        if Hash::ALL.into_iter().all(|hash| credential_in(&left, hash).is_none()) {
            wait = revoke_certificates(&context.registry, user).await?;
        }
    }

    let entity = ClientEntity::user(user);
    store.alter_entity(&entity, &|configs| apply(&changes, configs), &context.transitions()).await?;
    Ok(wait)
}

fn apply(changes: &Changes, configs: &mut Configs) -> Result<(), AdminError> {
    for (hash, credential) in changes {
        let key = hash.mechanism().name();
        if let Some(credential) = credential {
            configs.insert(key.to_owned(), credential.to_string());
        } else if configs.remove(key).is_none() {
            let message = "Attempt to delete a user credential that does not exist";
            return Err(AdminError::new(ErrorCode::RESOURCE_NOT_FOUND, message));
        }
    }
    Ok(())
}

fn validate(user: &str, alterations: &[Alteration<'_>]) -> Result<Changes, AdminError> {
    if user.is_empty() || user.len() > NAME_BYTES_MAX {
        return Err(unacceptable(format!(
            "Username must not be empty or longer than {NAME_BYTES_MAX} bytes"
        )));
    }

    let mut changes = Changes::new();
    for Alteration { mechanism, upsertion } in alterations {
        let unknown = || AdminError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism");
        let hash = Hash::from_code(*mechanism).ok_or_else(unknown)?;
        if changes.insert(hash, upsertion.map(|given| credential(hash, given)).transpose()?).is_some() {
            let message = "A user credential cannot be altered twice in the same request";
            return Err(AdminError::new(ErrorCode::DUPLICATE_RESOURCE, message));
        }
    }
    Ok(changes)
}

fn credential(hash: Hash, given: &ScramCredentialUpsertion) -> Result<Credential, AdminError> {
    let iterations = u32::try_from(given.iterations).unwrap_or(0);
    if !ITERATIONS.contains(&iterations) {
        let (least, most) = ITERATIONS.into_inner();
        let how = if iterations < least { "few" } else { "many" };
        return Err(unacceptable(format!("Too {how} iterations: give {least} to {most}")));
    }
    if !(1..=SALT_BYTES_MAX).contains(&given.salt.len()) || given.salted_password.len() != hash.output_len() {
        let length = hash.output_len();
        return Err(unacceptable(format!(
            "The salt needs 1 to {SALT_BYTES_MAX} bytes, the salted password {length}"
        )));
    }
    Ok(Credential::from_salted(hash, &given.salted_password, &given.salt, iterations))
}

fn unacceptable(message: String) -> AdminError {
    AdminError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message)
}
