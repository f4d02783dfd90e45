//! Applies the topics, users and ACLs of the chart's values. It can be repeated, and deletes no topic and no
//! user.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use loggos_client::ClientError;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner, NewTopic};
use loggos_client::metadata::TopicMetadata;
use loggos_inspect::wire_text;
use loggos_protocol::acl::{Acl, AclFilter, Operation, Permission, ResourcePattern, ResourceType};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::AlterUserScramCredentialsRequest;
use loggos_protocol::kafka::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::exit::Failure;
use loggos_runtime::options::{acl_filter, topic_name};
use loggos_runtime::terminal;
use loggos_trust::sasl::scram::{Hash, ITERATIONS};
use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Declared {
    /// Users and ACLs count only with this.
    secure: bool,
    topics: BTreeMap<String, Topic>,
    /// Each user's password file.
    users: BTreeMap<String, PathBuf>,
    acls: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Topic {
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    config: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    user: String,
    permission: Option<Permission>,
    operations: Vec<Operation>,
    resource: ResourceType,
    #[serde(default)]
    name: String,
}

fn report(line: impl Display) -> Result<(), Failure> {
    Ok(writeln!(terminal::stdout(), "{line}")?)
}

fn invalid(path: &Path, error: impl Display) -> Failure {
    Failure::Usage(format!("{}: {error}", path.display()))
}

impl Declared {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = std::fs::read(path).map_err(|error| invalid(path, error))?;
        serde_json::from_slice(&bytes).map_err(|error| invalid(path, error))
    }

    pub async fn apply_topics(&self, admin: &Admin) -> Result<(), Failure> {
        let existing = admin.list_topics().await?;
        for (name, topic) in &self.topics {
            let name = topic_name(name).map_err(Failure::Usage)?;
            topic.apply(admin, &name, existing.get(&name)).await?;
        }
        Ok(())
    }

    pub async fn apply_access(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.secure {
            return Ok(());
        }
        let cluster = admin.describe_cluster().await?;
        let configs = admin.describe_configs(&ConfigOwner::Broker(cluster.controller)).await?;
        if configs.value("authorizer.class.name").is_none_or(str::is_empty) {
            let remedy = "the cluster is still open: run `loggos security required` in its first pod";
            return Err(Failure::Usage(remedy.to_owned()));
        }
        let (missing, surplus) = self.acl_changes(admin.describe_acls(&AclFilter::default()).await?);
        if !missing.is_empty() {
            admin.create_acls(&missing).await?;
            missing.iter().try_for_each(|acl| report(format_args!("created ACL: {acl}")))?;
        }
        if !surplus.is_empty() {
            let deleted = admin.delete_acls(&Vec::from_iter(surplus.into_iter().map(acl_filter))).await?;
            deleted.iter().try_for_each(|acl| report(format_args!("deleted ACL: {acl}")))?;
        }
        for (user, path) in &self.users {
            let password = crate::user::read_password(path).map_err(|error| invalid(path, error))?;
            set_password(admin, &cluster.cluster_id, user, password.expose()).await?;
        }
        Ok(())
    }

    /// The ACLs to create and to delete. A declared user is allowed only what is declared.
    fn acl_changes(&self, existing: Vec<Acl>) -> (Vec<Acl>, Vec<Acl>) {
        let declared = BTreeSet::from_iter(self.acls.iter().flat_map(Rule::acls));
        let existing = BTreeSet::from_iter(existing);
        let surplus = existing.difference(&declared).filter(|acl| {
            let user = acl.entry.principal.strip_prefix("User:");
            acl.entry.permission == Permission::Allow
                && user.is_some_and(|user| self.users.contains_key(user))
        });
        (declared.difference(&existing).cloned().collect(), surplus.cloned().collect())
    }
}

impl Rule {
    fn acls(&self) -> Vec<Acl> {
        let pattern = match self.resource {
            ResourceType::Cluster => ResourcePattern::cluster(),
            resource => ResourcePattern::parse(resource, &self.name),
        };
        let principal = format!("User:{}", self.user.strip_prefix("User:").unwrap_or(&self.user));
        let acl = |operation: &Operation| {
            let mut acl = Acl::allow(&principal, *operation, pattern.clone());
            acl.entry.permission = self.permission.unwrap_or(Permission::Allow);
            acl
        };
        self.operations.iter().map(acl).collect()
    }
}

/// The salt is unique but not random: an unchanged password gives the same credentials, and so closes no
/// connection.
async fn set_password(
    admin: &Admin,
    cluster_id: &str,
    user: &str,
    password: &str,
) -> Result<(), ClientError> {
    let iterations = *ITERATIONS.start();
    let upsertion = |hash: Hash| {
        // In the form of a decoy's salt.
        let unique = hash.salted_password(user, cluster_id.as_bytes(), 1);
        let salt = BASE64_URL_SAFE_NO_PAD.encode(&unique[..24]).into_bytes();
        ScramCredentialUpsertion::default()
            .with_name(wire_text(user))
            .with_mechanism(hash.code())
            .with_iterations(iterations.cast_signed())
            .with_salted_password(hash.salted_password(password, &salt, iterations).into())
            .with_salt(salt.into())
    };
    let request =
        AlterUserScramCredentialsRequest::default().with_upsertions(Hash::ALL.map(upsertion).into());
    admin.alter_user(user, request).await
}

impl Topic {
    async fn apply(
        &self,
        admin: &Admin,
        name: &TopicName,
        existing: Option<&TopicMetadata>,
    ) -> Result<(), Failure> {
        let mut configs = BTreeMap::new();
        for (key, value) in &self.config {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let parsed = crate::topic::config(&format!("{key}={text}"));
            configs
                .extend([parsed.map_err(|error| Failure::Usage(format!("topic {name}: {key}: {error}")))?]);
        }
        let Self { partitions, replication_factor, .. } = *self;
        let Some(TopicMetadata { partitions: existing, .. }) = existing else {
            admin
                .create_topic(&NewTopic { name: name.clone(), partitions, replication_factor, configs })
                .await?;
            return report(format_args!("created topic {name}"));
        };

        let owner = ConfigOwner::Topic(name.clone());
        let current = admin.describe_configs(&owner).await?;
        configs.retain(|key, value| {
            !current
                .iter()
                .any(|one| one.is_own && one.name == *key && one.value.as_deref() == Some(value.as_str()))
        });
        if !configs.is_empty() {
            let changes = configs.iter().map(|(key, value)| ConfigChange::Set(key.clone(), value.clone()));
            admin.alter_configs(&owner, &Vec::from_iter(changes)).await?;
            configs
                .iter()
                .try_for_each(|(key, value)| report(format_args!("topic {name}: set {key}={value}")))?;
        }
        // These differences are no failures, or a release could not be rolled back.
        match partitions {
            Some(count) if count as usize > existing.len() => {
                admin.create_partitions(name, count).await?;
                report(format_args!("topic {name}: grown to {count} partitions"))?;
            }
            Some(count) if count as usize != existing.len() => {
                report(format_args!("warning: topic {name} keeps its {} partitions", existing.len()))?;
            }
            _ => {}
        }
        if replication_factor
            .is_some_and(|factor| existing.values().any(|one| one.replicas.len() != factor as usize))
        {
            report(format_args!(
                "warning: topic {name} keeps its replication factor; see `loggos topic reassign`"
            ))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_declared_users_lose_acls_and_never_one_that_denies() {
        let rule = json!({ "user": "a", "operations": ["read"], "resource": "topic", "name": "t*" });
        let declared: Declared =
            serde_json::from_value(json!({ "users": { "a": "" }, "acls": [rule] })).expect("valid");
        let acl =
            |user, operation| Acl::allow(user, operation, ResourcePattern::parse(ResourceType::Topic, "t*"));
        let (read, write) = (acl("User:a", Operation::Read), acl("User:a", Operation::Write));
        let mut deny = write.clone();
        deny.entry.permission = Permission::Deny;
        let existing = vec![write.clone(), deny, acl("User:b", Operation::Write)];
        assert_eq!(declared.acl_changes(existing), (vec![read.clone()], vec![write]));
        assert_eq!(declared.acl_changes(vec![read]), (Vec::new(), Vec::new()));
    }
}
