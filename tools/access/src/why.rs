//! `loggos why`: whether a user may do something, and which ACL decides that. Runs the broker's authorizer on
//! the cluster's ACLs.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};

use clap::Args;
use loggos_control::security::audit;
use loggos_control::security::authorizer::{
    AclAction, AclDecision, Authorizer, allow_command, why_ineffective,
};
use loggos_protocol::acl::{ANY_USER, Acl, AclFilter, Operation, Resource, ResourceType};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde::Serialize;
use serde_json::json;

use crate::Failure;
use crate::acl::{NOT_ENFORCED, Settings};
use crate::json::{self, Shown};

/// Options of `loggos why`.
#[derive(Args)]
pub struct Options {
    /// A name, or User:NAME
    user: String,

    /// read, write, create, delete, alter, describe, describe-configs, alter-configs, ...
    operation: Operation,

    /// TOPIC, or: topic NAME, group NAME, transactional-id NAME, cluster
    #[arg(required = true, num_args = 1..=2)]
    resource: Vec<String>,

    /// The client's address; without it, ACLs for an address or a network don't match
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

#[derive(Serialize)]
struct Explanation {
    allowed: bool,
    reason: String,
    remedy: Option<String>,
    notes: Vec<String>,
}

pub async fn run(Shown { options, json }: Shown<Options>) -> Result<(), Failure> {
    let resource = match options.resource.as_slice() {
        [word] if word == "cluster" => Resource::CLUSTER,
        [topic] => Resource::topic(topic),
        [resource_type, name] => {
            Resource { resource_type: resource_type.parse().map_err(Failure::Usage)?, name }
        }
        _ => return Err(Failure::Usage("name one resource".to_owned())),
    };
    let user = options.user.trim_prefix("User:");
    let action = AclAction {
        user,
        host: options.host.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        operation: options.operation,
    };

    let admin = options.bootstrap.admin().await?;
    let acls = admin.describe_acls(&AclFilter::default()).await?;
    let settings = Settings::read(&admin).await?;
    let explanation = explain(&settings, &acls, action, resource);

    if json {
        let mut value = json!(explanation);
        value["enforced"] = settings.is_enforced.into();
        return json::print(&value);
    }

    let mut out = terminal::stdout();
    writeln!(out, "{}: {}", if explanation.allowed { "yes" } else { "no" }, explanation.reason)?;
    for note in explanation.notes {
        writeln!(out, "  {note}")?;
    }
    if let Some(remedy) = explanation.remedy {
        writeln!(out, "  to allow it:  {remedy}")?;
    }
    Ok(())
}

fn explain(settings: &Settings, acls: &[Acl], action: AclAction<'_>, resource: Resource<'_>) -> Explanation {
    let authorizer = Authorizer::new(settings.policy.clone(), acls.to_vec());
    let mut notes: Vec<String> = acls.iter().filter_map(|acl| near_miss(acl, action, resource)).collect();
    if !settings.is_enforced {
        notes.push(NOT_ENFORCED.to_owned());
    }

    // The broker decides more than the authorizer does: it protects the audit topic, lets a right on the
    // cluster create and delete topics, and lets any writer be idempotent. The arms below do likewise.
    let on_cluster = authorizer.decide(action, Resource::CLUSTER);
    let writes =
        || authorizer.allows_any(AclAction { operation: Operation::Write, ..action }, ResourceType::Topic);
    let (allowed, reason, remedy) = match (action.operation, authorizer.decide(action, resource)) {
        _ if audit::protects(&authorizer, action, resource) => (false, audit::TOPIC_RULE.to_owned(), None),
        (_, decision) if decision.is_allowed() => (true, decision.to_string(), None),
        (Operation::Create | Operation::Delete, _)
            if resource.resource_type == ResourceType::Topic && on_cluster.is_allowed() =>
        {
            (true, format!("by the cluster: {on_cluster}"), None)
        }
        (Operation::IdempotentWrite, _) if writes() => (true, "the user may write a topic".to_owned(), None),
        (_, AclDecision::NoMatch) => {
            let count = acls.iter().filter(|acl| applies(acl, resource)).count();
            if settings.allow_if_no_acl {
                notes.push(
                    "allow.everyone.if.no.acl.found holds only for a resource without anybody's ACL"
                        .to_owned(),
                );
            }
            let reason = format!(
                "{} ({resource} has {count} ACL{})",
                AclDecision::NoMatch,
                if count == 1 { "" } else { "s" }
            );
            (false, reason, allow_command(action.user, action.operation, resource))
        }
        (_, denial) => {
            (false, denial.to_string(), Some("remove that ACL with `loggos acl delete`".to_owned()))
        }
    };
    Explanation { allowed, reason, remedy, notes }
}

fn applies(Acl { pattern, .. }: &Acl, resource: Resource<'_>) -> bool {
    pattern.resource_type == resource.resource_type && pattern.matches(resource.name)
}

/// Explains why an ACL that seems meant for this user does not apply.
fn near_miss(acl: &Acl, action: AclAction<'_>, resource: Resource<'_>) -> Option<String> {
    let named = &acl.entry.principal;
    let requested = format!("User:{}", action.user);
    let is_theirs = *named == requested || named == ANY_USER;
    // The final comma makes a prefix end with a whole part of a certificate's name, such as `CN=shop`.
    let parts = |principal: &str| principal.replace(' ', "").to_lowercase() + ",";
    let named_parts = parts(named);
    let requested_parts = parts(&requested);
    let is_similar = requested_parts.starts_with(&named_parts) || named_parts.starts_with(&requested_parts);

    if !(is_theirs || is_similar) || acl.pattern.resource_type != resource.resource_type {
        None
    } else if let Some(why) = why_ineffective(acl) {
        Some(format!("\"{acl}\" never matches: {why}"))
    } else if !applies(acl, resource) {
        None
    } else if !is_theirs {
        Some(format!("\"{acl}\" is for another principal: names must be equal in full, case and spaces too"))
    } else {
        let host = &acl.entry.host;
        let inside = if host.contains('/') { "in " } else { "" };
        let is_elsewhere = !acl.entry.matches_host(action.host);
        is_elsewhere.then(|| format!("\"{acl}\" counts only with --host {inside}{host}"))
    }
}
