//! A node's roles, and where its metadata is: KRaft's controllers become the ensemble.

use std::net::SocketAddr;

use super::listeners::Listeners;
use crate::ensemble::{self, Voter};
use crate::finding::Origin;
use crate::translator::{SHARED_ZOOKEEPER, Setting, Translator, host_and_port};

/// Where a broker that is no controller finds the coordinators, on the voters' hosts.
const COORDINATOR_PORT: u16 = 2181;
/// Not the default address, which a server with peers on other machines opens to them.
const PRIVATE_COORDINATOR: &str = "127.0.0.1:2182";
const VOTERS: [&str; 2] = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];

#[derive(Clone, Copy)]
pub(super) struct Roles {
    pub is_broker: bool,
    is_controller: bool,
}

pub(super) fn roles(translator: &mut Translator<'_>) -> Roles {
    let both = Roles { is_broker: true, is_controller: true };
    let Some(setting) = translator.take("process.roles") else { return both };
    let has = |role| setting.items().any(|item| item == role);
    let roles = Roles { is_broker: has("broker"), is_controller: has("controller") };
    let runs = match (roles.is_broker, roles.is_controller) {
        _ if setting.items().any(|item| item != "broker" && item != "controller") => None,
        (true, true) => Some("a broker and a coordination server"),
        (true, false) => Some("a broker alone"),
        (false, true) => Some("a coordination server alone"),
        (false, false) => None,
    };
    match runs {
        Some(runs) => translator.no_effect(&setting.origin, format!("this server is {runs}")),
        None => translator.reject(&setting.origin, "expected broker, controller or both"),
    }
    if runs.is_some() { roles } else { both }
}

pub(super) fn translate(
    translator: &mut Translator<'_>,
    roles: Roles,
    id: Option<i32>,
    listeners: &Listeners,
) {
    zookeeper(translator);
    if listeners.is_controller_secured && translator.given("secure").is_none() {
        let text = "the controller listener has TLS or SASL, and the ensemble would be open; give --secure";
        translator.reject(&listeners.origin, text);
    }
    let setting = translator.take_first(&VOTERS);
    let Some(setting) = setting.filter(|setting| !ensemble::is_given(translator, &setting.origin)) else {
        return;
    };
    let Some(voters) = voters(&setting) else {
        return translator.reject(&setting.origin, "expected ID@HOST:PORT,… or HOST:PORT,…");
    };
    let origin = &setting.origin;
    if !roles.is_controller {
        let mut addresses: Vec<_> =
            voters.iter().map(|voter| format!("{}:{COORDINATOR_PORT}", voter.host)).collect();
        addresses.dedup();
        return translator.option(origin, "coordinator", addresses.join(","));
    }
    let spans_machines = !voters.iter().all(|voter| is_local(&voter.host));
    let is_standalone = voters.len() == 1;
    if is_standalone {
        translator.no_effect(origin, "the ensemble has one server");
    } else {
        ensemble::form(translator, origin, voters, id);
    }
    // A combined server with access control has no reason to expose its registry.
    let is_private = roles.is_broker && has_access_control(translator, listeners);
    if is_standalone && (!spans_machines || is_private) {
        return;
    }
    let is_unprotected = spans_machines
        && is_private
        && translator.given("secure").or(translator.given("coordinator-listen")).is_none();
    let stays_local = is_unprotected && keep_registry_local(translator, origin);
    let Some(own) = &listeners.controller else { return };
    let Some(address) = translator.listen_address(&listeners.origin, &own.host, own.port) else { return };
    if !is_standalone {
        translator.option(&listeners.origin, "peer-listen", address);
    }
    if stays_local && translator.given("peer-listen").or(translator.given("bulk-listen")).is_none() {
        translator.option(&listeners.origin, "bulk-listen", address);
    }
    if spans_machines && !stays_local {
        translator.option(
            &listeners.origin,
            "coordinator-listen",
            SocketAddr::new(address.ip(), COORDINATOR_PORT),
        );
    }
}

/// Keeps an unprotected registry on loopback, unless it was open at the last start. Returns whether it did.
fn keep_registry_local(translator: &mut Translator<'_>, origin: &Origin) -> bool {
    let data_dir = translator.translation.option("data-dir").map(|(_, dir)| dir.as_ref());
    // Other brokers may depend on the port, which an upgrade must not close.
    let stays_local = !translator.input.machine.has_exposed_registry(data_dir);
    if !stays_local {
        let text = format!(
            "the registry stays open to anybody on port {COORDINATOR_PORT}, as at the last start; give --secure, or \
             if all brokers are voters --coordinator-listen {PRIVATE_COORDINATOR}"
        );
        translator.warn(origin, text);
    } else {
        translator.option(origin, "coordinator-listen", PRIVATE_COORDINATOR);
        let text = "the registry stays on loopback; brokers that are no voters need --secure or \
                    --coordinator-listen here";
        translator.warn(origin, text);
    }
    stays_local
}

fn is_local(host: &str) -> bool {
    ["localhost", "[::1]"].contains(&host) || host.starts_with("127.")
}

fn has_access_control(translator: &Translator<'_>, listeners: &Listeners) -> bool {
    let authorizer = translator.settings.get("authorizer.class.name");
    listeners.is_any_secured() || authorizer.is_some_and(|class| !class.value.is_empty())
}

fn voters(setting: &Setting) -> Option<Vec<Voter>> {
    let voter = |item: &str| {
        let (id, address) = match item.split_once('@') {
            Some((id, address)) => (Some(id.trim().parse().ok()?), address),
            None => (None, item),
        };
        let (host, port) = host_and_port(address.rsplit("://").next()?)?;
        Some(Voter { id, host: host.to_owned(), port })
    };
    setting.items().map(voter).collect::<Option<Vec<_>>>().filter(|voters| !voters.is_empty())
}

/// Kafka's ZooKeeper is not used, since a broker that registered there would join Kafka's cluster.
fn zookeeper(translator: &mut Translator<'_>) {
    if let Some(connect) = translator.take("zookeeper.connect") {
        let servers = connect.value.split('/').next().unwrap_or_default();
        let is_own =
            !servers.contains(',') && is_local(host_and_port(servers).map_or(servers, |(host, _)| host));
        let has_voters = VOTERS.iter().any(|key| super::logins::value(translator, key).is_some());
        match ["coordinator", "servers", "join"].into_iter().find(|flag| translator.given(flag).is_some()) {
            Some(flag) => translator.no_effect(&connect.origin, format!("--{flag} is given")),
            None if has_voters => translator.no_effect(&connect.origin, "KRaft's voters are given"),
            None if !is_own => translator.reject(&connect.origin, SHARED_ZOOKEEPER),
            None => translator.warn(
                &connect.origin,
                "this ZooKeeper is not used, and the server coordinates itself; brokers of one cluster need \
                 --servers, or --coordinator with a path that Kafka doesn't use",
            ),
        }
    }
    let is_protected = translator.given("secure").or(translator.given("coordinator-config")).is_some();
    let switches =
        ["zookeeper.set.acl", "zookeeper.ssl.client.enable", "zookeeper.sasl.enabled", "zookeeper.protocol"];
    for key in switches {
        let Some(setting) = translator.take(key) else { continue };
        if setting.is_false() || setting.value == "PLAINTEXT" {
            translator.no_effect(&setting.origin, "it turns nothing on");
        } else if is_protected {
            translator.no_effect(&setting.origin, "--secure or --coordinator-config protects the registry");
        } else {
            translator.reject(&setting.origin, "the registry would be open; give --secure");
        }
    }
}
