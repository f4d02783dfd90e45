//! DescribeUserScramCredentials: each user's mechanisms and iteration counts (KIP-554).

use std::collections::BTreeMap;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult as UserResult,
};
use loggos_protocol::kafka::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use loggos_trust::sasl::scram::Hash;

use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::authentication::credential_in;
use crate::config::Configs;

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let store = &context.security.store;
    store.catch_up().await;
    let mut requested: BTreeMap<&str, usize> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        *requested.entry(&user.name).or_default() += 1;
    }

    let one = |(user, times): (&str, usize)| {
        let (code, message) = match store.user_config(user).and_then(|configs| describe(user, &configs)) {
            _ if times > 1 => {
                (ErrorCode::DUPLICATE_RESOURCE, "Cannot describe SCRAM credentials for the same user twice")
            }
            Some(described) => return described,
            None => {
                (ErrorCode::RESOURCE_NOT_FOUND, "Attempt to describe a user credential that does not exist")
            }
        };
        UserResult::failed((code, format!("{message}: {user}"))).with_user(names::text(user))
    };

    let results = if requested.is_empty() {
        store.user_configs().iter().filter_map(|(user, configs)| describe(user, configs)).collect()
    } else {
        requested.into_iter().map(one).collect()
    };
    DescribeUserScramCredentialsResponse::default().with_error_message(None).with_results(results)
}

/// A user's SCRAM mechanisms and iteration counts; `None` if the user has no credential, only quotas.
fn describe(user: &str, configs: &Configs) -> Option<UserResult> {
    let info = |hash: Hash| {
        let iterations = credential_in(configs, hash)?.iterations().try_into().ok()?;
        Some(CredentialInfo::default().with_mechanism(hash.code()).with_iterations(iterations))
    };
    let infos: Vec<_> = Hash::ALL.into_iter().filter_map(info).collect();
    let result = UserResult::default().with_user(names::text(user)).with_error_message(None);
    (!infos.is_empty()).then(|| result.with_credential_infos(infos))
}
