//! Has the cluster validate or make one change, and repeats a run that another one has overtaken.

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use loggos_client::admin::{Admin, ConfigChange, NewTopic};
use loggos_client::{ClientError, ErrorCode};
use loggos_inspect::{notes_on_dead_letters, remark_on_compaction_lag, wire_text};
use loggos_protocol::acl::{self, Operation, Permission};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::KafkaRequest;
use loggos_protocol::kafka::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use loggos_protocol::kafka::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use loggos_protocol::kafka::messages::create_partitions_request::CreatePartitionsTopic;
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::kafka::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreatePartitionsRequest, CreateTopicsRequest,
};
use loggos_protocol::quota::{ClientEntity, QuotaType};
use loggos_runtime::options::acl_filter;
use loggos_trust::password::Password;
use loggos_trust::sasl::scram::{Hash, ITERATIONS};
use tokio::time::{Instant, sleep};

use super::observe;
use super::plan::{Change, Comparison, ConfigEdit, Edit};
use crate::configs::{Resource, check};

/// How long a broker may take to learn of another run's change.
const RACE_TIMEOUT: Duration = Duration::from_secs(10);
const RACE_PAUSE: Duration = Duration::from_millis(200);

pub async fn make(admin: &Admin, change: &Change) -> Result<(), ClientError> {
    match change {
        Change::CreateAcls(acls) => admin.create_acls(acls).await,
        Change::DeleteAcls(acls) => {
            // Each filter selects exactly one ACL of the plan.
            let filters = Vec::from_iter(acls.iter().cloned().map(acl_filter));
            admin.delete_acls(&filters).await.map(drop)
        }
        Change::AlterQuotas { entity, edits } => {
            admin.alter_quotas(entity, &Vec::from_iter(edits.iter().map(|edit| (edit.key, edit.after)))).await
        }
        Change::CreateTopic(topic) => admin.create_topic(topic).await,
        Change::AlterTopic { name, edits } => {
            Resource::Topic(name.clone()).alter(admin, &config_changes(edits)).await
        }
        Change::AddPartitions { name, after, .. } => admin.create_partitions(name, *after).await,
        Change::AlterGroup { id, edits } => {
            Resource::Group(id.clone()).alter(admin, &config_changes(edits)).await
        }
        Change::SetPassword { user, password, .. } => set_password(admin, user, password).await,
    }
}

/// Names the groups whose dead letters outlast a Write that these `made` changes have revoked.
pub async fn notes_on_revocations(admin: &Admin, made: &[Change]) -> Vec<String> {
    let mut revoking = Vec::new();
    for change in made {
        let (acls, permission) = match change {
            Change::CreateAcls(acls) => (acls, Permission::Deny),
            Change::DeleteAcls(acls) => (acls, Permission::Allow),
            _ => continue,
        };
        revoking.extend(acls.iter().filter(|acl| acl.entry.permission == permission).cloned());
    }
    notes_on_dead_letters(admin, &revoking).await
}

/// Names the topics in which these `made` changes have set a deadline for a compaction that never runs.
pub async fn notes_on_compaction_lags(admin: &Admin, made: &[Change]) -> Vec<String> {
    let mut notes = Vec::new();
    for change in made {
        let (name, settings) = match change {
            Change::CreateTopic(NewTopic { name, configs, .. }) => (
                name,
                Vec::from_iter(configs.iter().map(|(key, value)| (key.as_str(), Some(value.as_str())))),
            ),
            Change::AlterTopic { name, edits } => {
                (name, Vec::from_iter(edits.iter().map(|edit| (edit.key.as_str(), edit.after.as_deref()))))
            }
            _ => continue,
        };
        notes.extend(remark_on_compaction_lag(admin, name, &settings).await);
    }
    notes
}

/// Fails if the cluster would reject the change, and changes nothing.
pub async fn validate(admin: &Admin, change: &Change) -> Result<(), ClientError> {
    match change {
        Change::CreateAcls(_) | Change::DeleteAcls(_) | Change::SetPassword { .. } => {
            check_may_alter_cluster(admin).await
        }
        Change::AlterQuotas { entity, edits } => validate_quotas(admin, entity, edits).await,
        Change::CreateTopic(topic) => validate_topic(admin, topic).await,
        Change::AlterTopic { name, edits } => {
            Resource::Topic(name.clone()).validate(admin, &config_changes(edits)).await
        }
        Change::AddPartitions { name, after, .. } => validate_partitions(admin, name, *after).await,
        Change::AlterGroup { id, edits } => {
            Resource::Group(id.clone()).validate(admin, &config_changes(edits)).await
        }
    }
}

/// Decides whether to plan again after an error. Two runs can both find a topic missing, or too small; the
/// one that loses finds nothing left to do once its broker knows of the other's change.
#[derive(Default)]
pub struct Races {
    /// Set at the first lost race.
    deadline: Option<Instant>,
}

impl Races {
    /// Pauses and returns true, unless `error` has another cause or the races have gone on for too long.
    pub async fn should_retry(&mut self, error: &ClientError) -> bool {
        let is_race = matches!(
            error.code(),
            Some(
                ErrorCode::TOPIC_ALREADY_EXISTS
                    | ErrorCode::INVALID_PARTITIONS
                    | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                    | ErrorCode::LEADER_NOT_AVAILABLE
                    | ErrorCode::REQUEST_TIMED_OUT
            )
        );
        if !is_race {
            return false;
        }

        let now = Instant::now();
        if now >= *self.deadline.get_or_insert(now + RACE_TIMEOUT) {
            return false;
        }
        sleep(RACE_PAUSE).await;
        true
    }
}

fn config_changes(edits: &[ConfigEdit]) -> Vec<ConfigChange> {
    let change = |edit: &ConfigEdit| match &edit.after {
        Some(value) => ConfigChange::Set(edit.key.clone(), value.clone()),
        None => ConfigChange::Delete(edit.key.clone()),
    };
    edits.iter().map(change).collect()
}

/// The salt is unique but not random: runs that set the same password store the same credentials, and so
/// close no connection.
async fn set_password(admin: &Admin, user: &str, password: &Password) -> Result<(), ClientError> {
    let cluster_id = admin.describe_cluster().await?.cluster_id;
    let iterations = *ITERATIONS.start();
    let upsertion = |hash: Hash| {
        // Brokers make up a salt of this form for an unknown user. Another form would show anybody who tries
        // to log in that this user exists.
        let unique = hash.salted_password(user, cluster_id.as_bytes(), 1);
        let salt = BASE64_URL_SAFE_NO_PAD.encode(&unique[..24]).into_bytes();
        ScramCredentialUpsertion::default()
            .with_name(wire_text(user))
            .with_mechanism(hash.code())
            .with_iterations(iterations.cast_signed())
            .with_salted_password(hash.salted_password(password.expose(), &salt, iterations).into())
            .with_salt(salt.into())
    };

    let request =
        AlterUserScramCredentialsRequest::default().with_upsertions(Hash::ALL.map(upsertion).into());
    let address = admin.cluster().any().await?.address().to_owned();
    let outcome = admin.alter_user(user, request).await;

    // A user that changes its own password is disconnected before the response. A login shows the outcome.
    if matches!(outcome, Err(ClientError::Disconnected { .. }))
        && observe::compare_password(admin, &address, user, password).await == Ok(Comparison::Same)
    {
        return Ok(());
    }
    outcome
}

async fn send<T: KafkaRequest>(admin: &Admin, request: &T) -> Result<T::Response, ClientError> {
    let cluster = admin.cluster();
    cluster.any().await?.call(request, cluster.config().request_timeout).await
}

/// Requests about ACLs and users have no `validate_only`, but the right that they need can be checked.
async fn check_may_alter_cluster(admin: &Admin) -> Result<(), ClientError> {
    if admin.cluster_operations().await.lacks(Operation::Alter) {
        let denial = ClientError::refused("changing ACLs and users", ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        return Err(denial.needing(Operation::Alter, acl::Resource::CLUSTER));
    }
    Ok(())
}

async fn validate_topic(admin: &Admin, topic: &NewTopic) -> Result<(), ClientError> {
    let configs = topic.configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default().with_name(wire_text(key)).with_value(Some(wire_text(value)))
    });
    let entry = CreatableTopic::default()
        .with_name(wire_text(topic.name.as_str()))
        .with_num_partitions(topic.partitions.unwrap_or(-1))
        .with_replication_factor(topic.replication_factor.unwrap_or(-1))
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![entry]).with_validate_only(true);

    for result in send(admin, &request).await?.topics {
        check(format!("creating topic '{}'", topic.name), result.error_code, result.error_message)?;
    }
    Ok(())
}

async fn validate_partitions(admin: &Admin, name: &TopicName, count: i32) -> Result<(), ClientError> {
    let entry = CreatePartitionsTopic::default()
        .with_name(wire_text(name.as_str()))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![entry]).with_validate_only(true);

    for result in send(admin, &request).await?.results {
        check(format!("adding partitions to '{name}'"), result.error_code, result.error_message)?;
    }
    Ok(())
}

async fn validate_quotas(
    admin: &Admin,
    entity: &ClientEntity,
    edits: &[Edit<QuotaType, f64>],
) -> Result<(), ClientError> {
    let components = entity.components().into_iter().map(|(entity_type, name)| {
        EntityData::default().with_entity_type(wire_text(entity_type)).with_entity_name(name.map(wire_text))
    });
    let operations = edits.iter().map(|edit| {
        OpData::default()
            .with_key(wire_text(edit.key.key()))
            .with_value(edit.after.unwrap_or_default())
            .with_remove(edit.after.is_none())
    });
    let entry = EntryData::default().with_entity(components.collect()).with_ops(operations.collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]).with_validate_only(true);

    for result in send(admin, &request).await?.entries {
        check(format!("changing the quotas of {entity}"), result.error_code, result.error_message)?;
    }
    Ok(())
}
