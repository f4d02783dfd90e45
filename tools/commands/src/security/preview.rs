//! The effects of mode `required`. Anybody could create users and ACLs while the cluster was open, so they
//! are listed too.

use std::collections::BTreeSet;
use std::io::Write;

use loggos_protocol::acl::{Acl, ResourcePattern, ResourceType, WILDCARD};
use loggos_protocol::registry::policy_path::REGISTRY_USERS;
use loggos_runtime::exit::Failure;

use super::cluster::{SecuredCluster, Server};

/// Prints who would be rejected, and who would keep access.
pub async fn print(cluster: &SecuredCluster, servers: &[Server]) -> Result<(), Failure> {
    let registry = &cluster.registry;
    let mut rejected = BTreeSet::new();
    // Before their update, brokers replicated without a login.
    let is_broker = |client_id: &str| servers.iter().any(|server| server.name.replace(' ', "-") == client_id);
    for (broker, report) in registry.client_reports().await.map_err(Failure::failed)? {
        let clients = report.refusals.iter().filter(|refusal| !is_broker(&refusal.client_id));
        rejected.extend(clients.map(ToString::to_string));
        if report.is_truncated {
            rejected.insert(format!("more clients than broker {broker} keeps track of"));
        }
    }
    for address in servers.iter().flat_map(|server| &server.unauthenticated) {
        rejected.insert(format!("a ZooKeeper client at {address} lacks TLS or a login: loggos registry user create NAME --path PATH"));
    }
    section(
        "Clients that will be refused (Kafka's in the last hour, ZooKeeper's now)",
        Vec::from_iter(rejected),
    )?;

    section("Servers", servers.iter().map(|server| server.name.clone()).collect())?;
    section(
        "Users, whoever created them (loggos user list)",
        registry.session().children("/config/users").await.map_err(Failure::failed)?,
    )?;

    let mut broad = Vec::new();
    for pattern in [ResourcePattern::cluster(), ResourcePattern::parse(ResourceType::Topic, WILDCARD)] {
        let (entries, _) = registry.acls(&pattern).await.map_err(Failure::failed)?;
        broad.extend(entries.into_iter().map(|entry| Acl { pattern: pattern.clone(), entry }.to_string()));
    }
    section("ACLs on the cluster or on all topics (loggos acl list)", broad)?;

    section("Registry users", registry.session().children(REGISTRY_USERS).await.map_err(Failure::failed)?)
}

pub fn section(title: &str, lines: Vec<String>) -> Result<(), Failure> {
    let mut out = loggos_runtime::terminal::stdout();
    writeln!(out, "{title}:{}", if lines.is_empty() { " none" } else { "" })?;
    Ok(lines.iter().try_for_each(|line| writeln!(out, "  {line}"))?)
}
