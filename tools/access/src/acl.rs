//! `loggos acl`: allow, deny, list, delete.

use std::io::Write;

use clap::{Args, Subcommand};
use loggos_client::admin::{Admin, ConfigOwner};
use loggos_config::keys;
use loggos_control::security::authorizer::{AuthorizerConfig, why_ineffective};
use loggos_inspect::notes_on_dead_letters;
use loggos_protocol::acl::{
    Acl, AclEntry, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission, Resource,
    ResourcePattern, ResourceType, WILDCARD,
};
use loggos_runtime::described_configs::DescribedConfigs;
use loggos_runtime::options::{Bootstrap, acl_filter};
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;
use serde_json::{Value, json};

use crate::Failure;
use crate::json::{self, Shown};

pub const NOT_ENFORCED: &str = "ACLs are not enforced in this cluster until `loggos security required`";

/// The subcommands of `loggos acl`.
#[derive(Subcommand)]
pub enum Command {
    /// Allow a user operations: allow shop read,write topic 'orders*'
    Allow(Shown<Rule>),
    /// Deny a user operations, whatever else allows them
    Deny(Shown<Rule>),
    /// Print ACLs
    List(Shown<List>),
    /// Delete ACLs, named as they were created: delete allow shop write topic 'orders*'
    Delete(Shown<Delete>),
}

/// The ACLs of one user on one pattern.
#[derive(Args)]
pub struct Rule {
    /// A name, User:NAME, or '*' for every user
    #[arg(value_name = "USER", value_parser = principal)]
    principal: String,

    /// Separated by commas: all, read, write, create, delete, alter, describe, describe-configs,
    /// alter-configs, ...
    #[arg(value_name = "OPERATIONS")]
    operations: String,

    /// topic, group, transactional-id or cluster
    #[arg(value_name = "TYPE")]
    resource_type: ResourceType,

    /// A name, a prefix such as 'orders*', or '*'; none for the cluster
    #[arg(value_name = "NAME")]
    name: Option<String>,

    /// Only for clients at this IP address, or in this network, such as 10.0.0.0/8
    #[arg(long, value_name = "IP", default_value = WILDCARD)]
    host: String,

    /// Take a * at the end of NAME as part of the name
    #[arg(long)]
    literal: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// Options of `delete`.
#[derive(Args)]
pub struct Delete {
    /// allow or deny
    permission: Permission,

    #[command(flatten)]
    rule: Rule,
}

/// Options of `list`.
#[derive(Args)]
pub struct List {
    /// Only those that name this user
    #[arg(value_name = "USER", value_parser = principal)]
    principal: Option<String>,

    /// Only those that apply to this topic, prefixes and * included
    #[arg(long, value_name = "NAME", conflicts_with = "group")]
    topic: Option<String>,

    /// Only those that apply to this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A principal; `User:` is the default type.
fn principal(text: &str) -> Result<String, String> {
    match text {
        "" | "User:" => Err("the name is empty".to_owned()),
        _ if text.contains(':') => Ok(text.to_owned()),
        _ => Ok(format!("User:{text}")),
    }
}

impl Rule {
    fn acls(&self, permission: Permission) -> Result<Vec<Acl>, Failure> {
        let resource_type = self.resource_type;
        let name = self.name.as_deref().or((resource_type == ResourceType::Cluster).then_some(CLUSTER_NAME));
        let name =
            name.ok_or_else(|| Failure::Usage(format!("name the {}, or '*' for all", resource_type.word())))?;
        let pattern = if self.literal {
            ResourcePattern { resource_type, name: name.to_owned(), pattern_type: PatternType::Literal }
        } else {
            ResourcePattern::parse(resource_type, name)
        };

        let acl = |word: &str| {
            let operation: Operation = word.parse().map_err(Failure::Usage)?;
            let entry = AclEntry {
                principal: self.principal.clone(),
                permission,
                operation,
                host: self.host.clone(),
            };
            Ok(Acl { pattern: pattern.clone(), entry })
        };
        self.operations.split(',').map(acl).collect()
    }
}

/// The authorizer's configs on one broker.
pub struct Settings {
    pub is_enforced: bool,
    pub allow_if_no_acl: bool,
    pub policy: AuthorizerConfig,
}

impl Settings {
    pub async fn read(admin: &Admin) -> Result<Self, Failure> {
        let brokers = admin.describe_cluster().await?.brokers;
        let broker =
            brokers.first().ok_or_else(|| Failure::Failed("the cluster has no live broker".to_owned()))?;
        let configs = admin.describe_configs(&ConfigOwner::Broker(broker.id)).await?;

        let allow_if_no_acl = configs.is_enabled("allow.everyone.if.no.acl.found");
        let value = |name| configs.value(name).unwrap_or_default();
        let policy = AuthorizerConfig::new(value("super.users"), allow_if_no_acl).map_err(Failure::failed)?;
        Ok(Self {
            is_enforced: !value(keys::broker::authorizer_class_name.name).is_empty(),
            allow_if_no_acl,
            policy,
        })
    }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Allow(shown) => {
            print(&create(&shown.options, Permission::Allow).await?, "created: ", shown.json)
        }
        Command::Deny(shown) => {
            print(&create(&shown.options, Permission::Deny).await?, "created: ", shown.json)
        }
        Command::List(shown) => print(&list(shown.options).await?, "", shown.json),
        Command::Delete(shown) => print(&delete(&shown.options).await?, "deleted: ", shown.json),
    }
}

async fn create(rule: &Rule, permission: Permission) -> Result<Vec<Acl>, Failure> {
    let acls = rule.acls(permission)?;
    if let Some((acl, why)) = acls.iter().find_map(|acl| Some((acl, why_ineffective(acl)?))) {
        return Err(Failure::Usage(format!("\"{acl}\" would never match: {why}")));
    }

    let admin = rule.bootstrap.admin().await?;
    // A user may create ACLs without the permission to read configs.
    let warning = match Settings::read(&admin).await {
        Ok(settings) if !settings.is_enforced => Some(NOT_ENFORCED.to_owned()),
        Ok(settings) if settings.allow_if_no_acl => {
            let pattern = &acls[0].pattern;
            let others = admin
                .describe_acls(&applying_to(Resource {
                    resource_type: pattern.resource_type,
                    name: &pattern.name,
                }))
                .await?;
            others.is_empty().then(|| format!("{pattern} had no ACL and was open to everyone; now it is closed to all whom no ACL allows"))
        }
        _ => None,
    };

    admin.create_acls(&acls).await?;
    if let Some(warning) = warning {
        complain(&warning);
    }
    if permission == Permission::Deny {
        warn_of_dead_letters(&admin, &acls).await;
    }
    Ok(acls)
}

async fn warn_of_dead_letters(admin: &Admin, revoking: &[Acl]) {
    for note in notes_on_dead_letters(admin, revoking).await {
        complain(&note);
    }
}

fn applying_to(Resource { resource_type, name }: Resource<'_>) -> AclFilter {
    AclFilter {
        resource_type: Some(resource_type),
        name: Some(name.to_owned()),
        pattern_type: Some(PatternFilter::Match),
        ..AclFilter::default()
    }
}

async fn list(list: List) -> Result<Vec<Acl>, Failure> {
    let resource = list.topic.as_deref().map(Resource::topic).or(list.group.as_deref().map(Resource::group));
    let filter = AclFilter { principal: list.principal, ..resource.map(applying_to).unwrap_or_default() };
    Ok(list.bootstrap.admin().await?.describe_acls(&filter).await?)
}

async fn delete(Delete { permission, rule }: &Delete) -> Result<Vec<Acl>, Failure> {
    let acls = rule.acls(*permission)?;
    let admin = rule.bootstrap.admin().await?;
    let existing = admin.describe_acls(&AclFilter::principal(&rule.principal)).await?;
    if let Some(missing) = acls.iter().find(|acl| !existing.contains(acl)) {
        return Err(Failure::Failed(format!(
            "there is no ACL \"{missing}\"; nothing was deleted. See `loggos acl list`"
        )));
    }

    let deleted = admin.delete_acls(&acls.into_iter().map(acl_filter).collect::<Vec<_>>()).await?;
    if *permission == Permission::Allow {
        warn_of_dead_letters(&admin, &deleted).await;
    }
    Ok(deleted)
}

fn to_json(Acl { pattern, entry }: &Acl) -> Value {
    json!({
        "permission": entry.permission.word(),
        "principal": entry.principal,
        "operation": entry.operation.word(),
        "resource_type": pattern.resource_type.word(),
        "name": pattern.name,
        "pattern_type": pattern.pattern_type.word(),
        "host": entry.host,
    })
}

fn print(acls: &[Acl], prefix: &str, as_json: bool) -> Result<(), Failure> {
    if as_json {
        return json::print(&acls.iter().map(to_json).collect());
    }
    let mut out = terminal::stdout();
    Ok(acls.iter().try_for_each(|acl| writeln!(out, "{prefix}{acl}"))?)
}
