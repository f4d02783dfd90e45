//! Reads the part of a cluster that a declaration is about, and no more, so that few rights are needed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_client::admin::{Admin, ConfigOwner, ConfigValue};
use loggos_client::{ClientError, Connection, ErrorCode, Sasl};
use loggos_config::{Configs, Key, group_key, topic_key};
use loggos_inspect::wire_text;
use loggos_protocol::acl::{Acl, AclFilter, Operation, Resource};
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::PrivateTag;
use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_trust::password::Password;
use loggos_trust::sasl::scram::Hash;
use tokio::time::Instant;

use super::declaration::Declaration;
use super::plan::{Comparison, State, TopicState};

/// Names the logins that compare passwords, in the broker's log.
const CLIENT_ID: &str = "loggos-apply";
const REASSIGNING_TAG: i32 = PrivateTag::Reassigning as i32;

pub async fn state(admin: &Admin, declaration: &Declaration) -> Result<State, ClientError> {
    let mut state = state_of_topics(admin, declaration).await?;

    for id in declaration.groups.keys() {
        state.groups.insert(id.clone(), overrides(admin.describe_group_configs(id).await?, group_key));
    }

    let has_users = !declaration.users.is_empty();
    if has_users || !declaration.acls.is_empty() {
        state.acls = admin.describe_acls(&AclFilter::default()).await?.into_iter().collect();
    } else if !declaration.principals().is_empty() {
        // Quotas alone need no right to list ACLs.
        match acls_if_any(admin).await {
            Ok(acls) => state.acls = acls.into_iter().collect(),
            Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                state.are_acls_hidden = true;
            }
            Err(error) => return Err(error),
        }
    }
    if (has_users && !declaration.keeps_other_settings) || !declaration.quotas.is_empty() {
        state.quotas = admin.describe_quotas().await?;
    }

    if declaration.users.values().any(Option::is_some) {
        for (user, mechanisms) in admin.list_users().await? {
            let Some(Some(password)) = declaration.users.get(&user) else { continue };
            // Applying stores a credential for every mechanism, so a user that lacks one differs.
            let comparison = if mechanisms.len() < Hash::ALL.len() {
                Comparison::Different
            } else {
                let address = admin.cluster().any().await?.address().to_owned();
                compare_password(admin, &address, &user, password).await?
            };
            state.passwords.insert(user, comparison);
        }
    }
    Ok(state)
}

/// All ACLs. Without an authorizer, Apache Kafka has none.
pub async fn acls_if_any(admin: &Admin) -> Result<Vec<Acl>, ClientError> {
    match admin.describe_acls(&AclFilter::default()).await {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(Vec::new()),
        outcome => outcome,
    }
}

/// Whether the cluster's ACLs decide what clients may do.
pub async fn enforces_acls(admin: &Admin) -> Result<bool, ClientError> {
    let controller = admin.describe_cluster().await?.controller;
    let configs = admin.describe_configs(&ConfigOwner::Broker(controller)).await?;
    Ok(configs.value("authorizer.class.name").is_some_and(|name| !name.is_empty()))
}

async fn state_of_topics(admin: &Admin, declaration: &Declaration) -> Result<State, ClientError> {
    let mut topics = BTreeMap::new();
    let names = Vec::from_iter(declaration.topics.keys().cloned());
    if names.is_empty() {
        return Ok(State::default());
    }

    // A partition that moves lists its old and its new replicas. Its move may begin or end at any time.
    let before = moving_partitions(admin, declaration).await?;
    // Unlike a list of all topics, this tells a missing topic from one that the user may not see.
    let metadata = admin.cluster().refresh_now(&names).await?;
    let after = moving_partitions(admin, declaration).await?;
    let are_moves_hidden = before.is_none() || after.is_none();
    let moving = BTreeSet::from_iter(before.into_iter().chain(after).flatten());

    for name in names {
        let Some(topic) = metadata.topics.get(&name) else { continue };
        match topic.error.ok() {
            Ok(()) => {}
            Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => continue,
            Err(code) => {
                let error = ClientError::refused(format!("topic '{name}'"), code);
                return Err(error.needing(Operation::Describe, Resource::topic(name.as_str())));
            }
        }

        let settled = topic
            .partitions
            .iter()
            .filter(|(id, _)| !moving.contains(&TopicPartition::new(name.clone(), **id)));
        let state = TopicState {
            partitions: topic.partitions.len(),
            replication_factors: settled.map(|(_, partition)| partition.replicas.len()).collect(),
            overrides: overrides(admin.describe_configs(&ConfigOwner::Topic(name.clone())).await?, topic_key),
        };
        topics.insert(name, state);
    }
    Ok(State { topics, are_moves_hidden, ..State::default() })
}

/// The partitions that are being reassigned, if that matters. `None` if the user may not know.
async fn moving_partitions(
    admin: &Admin,
    declaration: &Declaration,
) -> Result<Option<BTreeSet<TopicPartition>>, ClientError> {
    if declaration.topics.values().all(|topic| topic.replication_factor.is_none()) {
        return Ok(Some(BTreeSet::new()));
    }
    if admin.cluster_operations().await.lacks(Operation::Describe) {
        return marked_as_moving(admin, declaration).await;
    }

    match admin.reassignments().await {
        Ok(moves) => Ok(Some(moves.into_keys().collect())),
        Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            marked_as_moving(admin, declaration).await
        }
        Err(error) => Err(error),
    }
}

/// The declared partitions that Metadata marks as moving, which needs only Describe on their topics.
/// `None` from Apache Kafka and from older brokers, which mark none.
async fn marked_as_moving(
    admin: &Admin,
    declaration: &Declaration,
) -> Result<Option<BTreeSet<TopicPartition>>, ClientError> {
    let named = |name: &TopicName| MetadataRequestTopic::default().with_name(Some(wire_text(name.as_str())));
    let mut request = MetadataRequest::default()
        .with_topics(Some(declaration.topics.keys().map(named).collect()))
        .with_allow_auto_topic_creation(false);
    request.unknown_tagged_fields.insert(REASSIGNING_TAG, Bytes::new());

    let cluster = admin.cluster();
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;
    if !response.unknown_tagged_fields.contains_key(&REASSIGNING_TAG) {
        return Ok(None);
    }

    let mut moving = BTreeSet::new();
    for topic in &response.topics {
        let Some(name) = &topic.name else { continue };
        for partition in &topic.partitions {
            if partition.unknown_tagged_fields.contains_key(&REASSIGNING_TAG) {
                let id = PartitionId::new(partition.partition_index);
                moving.insert(TopicPartition::new(TopicName::from(name.as_str()), id));
            }
        }
    }
    Ok(Some(moving))
}

/// The configs that are set on a topic or group itself, in canonical form: Apache Kafka reports them as they
/// were typed.
fn overrides(configs: Vec<ConfigValue>, key_of: fn(&str) -> Option<&'static Key>) -> Configs {
    let own = configs.into_iter().filter(|config| config.is_own).map(|config| {
        let value = config.value.unwrap_or_default();
        let canonical = key_of(&config.name).and_then(|key| key.validate(&value).ok());
        (config.name, canonical.unwrap_or(value))
    });
    own.collect()
}

/// Brokers never reveal a stored credential, so this logs in as the user. SCRAM doesn't send the password.
pub async fn compare_password(
    admin: &Admin,
    address: &str,
    user: &str,
    password: &Password,
) -> Result<Comparison, ClientError> {
    let cluster = admin.cluster();
    let mut comparison = Comparison::Unknown;
    for login in [Sasl::scram_sha_512, Sasl::scram_sha_256] {
        let security = cluster.security().clone().with_sasl(login(user, password.expose()));
        let deadline = Instant::now() + cluster.config().request_timeout;
        match Connection::open_with_security(address, CLIENT_ID, &security, deadline).await {
            Ok(_) => comparison = Comparison::Same,
            Err(error) if error.code() == Some(ErrorCode::SASL_AUTHENTICATION_FAILED) => {
                return Ok(Comparison::Different);
            }
            // The listener doesn't offer this mechanism.
            Err(error) if error.is_login_failure() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(comparison)
}
