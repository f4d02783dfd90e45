//! The topics, users and ACLs of the chart's values, as a declaration for `apply`. Unlike `loggos apply`, it
//! resets no config and refuses no change, or a release could not be rolled back.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};

use loggos_client::ClientError;
use loggos_client::admin::Admin;
use loggos_config::topic_key;
use loggos_protocol::acl::{Acl, Operation, Permission, ResourcePattern, ResourceType};
use loggos_runtime::exit::Failure;
use loggos_runtime::options::topic_name;
use loggos_runtime::terminal;
use serde::Deserialize;
use serde_json::Value;

use crate::apply::declaration::{self, Declaration};
use crate::apply::execute::{self, Races};
use crate::apply::plan::{Change, Conflict, Plan};
use crate::apply::{excess, observe};
use crate::configs::with_units;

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

fn invalid(path: &Path, error: impl Display) -> Failure {
    Failure::Usage(format!("{}: {error}", path.display()))
}

impl Declared {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let bytes = std::fs::read(path).map_err(|error| invalid(path, error))?;
        serde_json::from_slice(&bytes).map_err(|error| invalid(path, error))
    }

    pub async fn apply_topics(&self, admin: &Admin) -> Result<(), Failure> {
        let mut declaration = Declaration { keeps_other_settings: true, ..Declaration::default() };
        for (name, topic) in &self.topics {
            declaration.topics.insert(topic_name(name).map_err(Failure::Usage)?, topic.declaration()?);
        }
        apply(admin, &declaration).await.map(drop)
    }

    pub async fn apply_access(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.secure {
            return Ok(());
        }
        if !observe::enforces_acls(admin).await? {
            let remedy = "the cluster is still open: run `loggos security required` in its first pod";
            return Err(Failure::Usage(remedy.to_owned()));
        }

        // The ACLs go first, so that a missing password holds up no revocation.
        let mut declaration = Declaration {
            users: self.users.keys().map(|user| (user.clone(), None)).collect(),
            acls: self.acls.iter().flat_map(Rule::acls).collect(),
            keeps_other_settings: true,
            ..Declaration::default()
        };
        for acl in apply(admin, &declaration).await?.excess_acls {
            report(format_args!("warning: {}", excess::describe(&acl)));
        }

        for (user, path) in &self.users {
            let password = crate::user::read_password(path).map_err(|error| invalid(path, error))?;
            declaration.users.insert(user.clone(), Some(password));
        }
        apply(admin, &declaration).await.map(drop)
    }
}

impl Rule {
    fn acls(&self) -> Vec<Acl> {
        let pattern = match self.resource {
            ResourceType::Cluster => ResourcePattern::cluster(),
            resource => ResourcePattern::parse(resource, &self.name),
        };
        let permission = self.permission.unwrap_or(Permission::Allow);
        let acl = |operation: &Operation| declaration::acl(&self.user, permission, *operation, &pattern);
        self.operations.iter().map(acl).collect()
    }
}

impl Topic {
    fn declaration(&self) -> Result<declaration::Topic, Failure> {
        let typed = self.config.iter().map(|(key, value)| {
            (key.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        });

        // A config that has no canonical form is left for the broker to judge.
        let configs = with_units(typed.collect())?.into_iter().map(|(key, value)| {
            let canonical = topic_key(&key).and_then(|known| known.validate(&value).ok());
            (key, canonical.unwrap_or(value))
        });

        let Self { partitions, replication_factor, .. } = *self;
        Ok(declaration::Topic { partitions, replication_factor, configs: configs.collect() })
    }
}

/// Returns the plan that was carried out.
async fn apply(admin: &Admin, declaration: &Declaration) -> Result<Plan, Failure> {
    let mut races = Races::default();
    loop {
        match attempt(admin, declaration).await {
            Err(error) if races.should_retry(&error).await => {}
            outcome => return Ok(outcome?),
        }
    }
}

async fn attempt(admin: &Admin, declaration: &Declaration) -> Result<Plan, ClientError> {
    let plan = Plan::new(declaration, &observe::state(admin, declaration).await?);
    for change in &plan.changes {
        execute::make(admin, change).await?;
        report_change(change);
        // Report this at once, since another attempt's plan would lack the change.
        for note in execute::notes_on_revocations(admin, std::slice::from_ref(change)).await {
            report(format_args!("warning: {note}"));
        }
    }

    for conflict in &plan.conflicts {
        match conflict {
            Conflict::FewerPartitions { topic, actual, .. } => {
                report(format_args!("warning: topic {topic} keeps its {actual} partitions"));
            }
            Conflict::ReplicationFactor { topic, .. } => report(format_args!(
                "warning: topic {topic} keeps its replication factor; see `loggos topic reassign`"
            )),
        }
    }
    Ok(plan)
}

fn report_change(change: &Change) {
    match change {
        Change::CreateAcls(acls) => acls.iter().for_each(|acl| report(format_args!("created ACL: {acl}"))),
        Change::DeleteAcls(acls) => acls.iter().for_each(|acl| report(format_args!("deleted ACL: {acl}"))),
        Change::CreateTopic(topic) => report(format_args!("created topic {}", topic.name)),
        Change::AlterTopic { name, edits } => {
            for edit in edits {
                report(format_args!(
                    "topic {name}: set {}={}",
                    edit.key,
                    edit.after.as_deref().unwrap_or_default()
                ));
            }
        }
        Change::AddPartitions { name, after, .. } => {
            report(format_args!("topic {name}: grown to {after} partitions, so keys will move"));
        }
        // The chart declares no groups or quotas, and its log says nothing of passwords.
        Change::AlterGroup { .. } | Change::AlterQuotas { .. } | Change::SetPassword { .. } => {}
    }
}

/// A failed write doesn't stop the changes.
fn report(line: impl Display) {
    let _ = writeln!(terminal::stdout(), "{line}");
}
