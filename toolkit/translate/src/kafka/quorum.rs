//! A node's roles, and where its metadata is: KRaft's controllers become the ensemble.
//!
//! A controller's one listener becomes the peer port. Brokers reach the registry on a second port, which
//! Kafka's settings neither name nor protect, so this file also decides where that port listens.

use std::net::SocketAddr;

use super::listeners::Listeners;
use crate::ensemble::{self, Voter};
use crate::finding::{Origin, Outcome, Rejection};
use crate::translator::{Setting, Translator, host_and_port};

/// Where a broker that is no controller finds the coordinators, on the voters' hosts.
const COORDINATOR_PORT: u16 = 2181;
/// The registry's address when it must stay on loopback. It differs from the default address, which a
/// server with peers on other machines opens to them.
const PRIVATE_COORDINATOR: &str = "127.0.0.1:2182";
/// The keys that list the controllers. The first one that is set counts.
const VOTERS: [&str; 2] = ["controller.quorum.voters", "controller.quorum.bootstrap.servers"];

#[derive(Clone, Copy)]
pub(super) struct Roles {
    pub is_broker: bool,
    is_controller: bool,
}

/// Reads `process.roles`. A node has both roles if the setting is absent, or is rejected.
pub(super) fn roles(translator: &mut Translator<'_>) -> Roles {
    let both = Roles { is_broker: true, is_controller: true };
    let Some(setting) = translator.take("process.roles") else { return both };

    let has = |role| setting.items().any(|item| item == role);
    let roles = Roles { is_broker: has("broker"), is_controller: has("controller") };
    let has_unknown_role = setting.items().any(|item| item != "broker" && item != "controller");
    let has_known_role = roles.is_broker || roles.is_controller;
    if has_unknown_role || !has_known_role {
        translator.reject(&setting.origin, "expected broker, controller or both");
        return both;
    }

    let description = match (roles.is_broker, roles.is_controller) {
        (true, true) => "a broker and a coordination server",
        (true, false) => "a broker alone",
        (false, _) => "a coordination server alone",
    };
    translator.no_effect(&setting.origin, format!("this server is {description}"));
    roles
}

/// Sets the options by which the node `id` finds the ensemble or, as a controller, becomes part of it.
pub(super) fn translate(
    translator: &mut Translator<'_>,
    roles: Roles,
    id: Option<i32>,
    listeners: &Listeners,
) {
    zookeeper(translator);

    if listeners.is_controller_secured && translator.given("secure").is_none() {
        let text =
            "the controller listener has TLS or SASL, and the coordinator would be open; give --secure";
        translator.reject(&listeners.origin, text);
    }

    let Some(setting) = translator.take_first(&VOTERS) else { return };
    if ensemble::is_given(translator, &setting.origin) {
        return;
    }
    let Some(voters) = voters(&setting) else {
        translator.reject(&setting.origin, "expected ID@HOST:PORT,… or HOST:PORT,…");
        return;
    };
    let origin = &setting.origin;

    if !roles.is_controller {
        let mut addresses: Vec<_> =
            voters.iter().map(|voter| format!("{}:{COORDINATOR_PORT}", voter.host)).collect();
        addresses.dedup();
        translator.option(origin, "coordinator", addresses.join(","));
        return;
    }

    let spans_machines = !voters.iter().all(|voter| is_local(&voter.host));
    let is_standalone = voters.len() == 1;
    if is_standalone {
        translator.no_effect(origin, "the coordinator has one server");
    } else {
        ensemble::form(translator, origin, voters, id);
    }

    // A combined server with access control has no reason to expose its registry.
    let wants_private_registry = roles.is_broker && has_access_control(translator, listeners);
    if is_standalone && (!spans_machines || wants_private_registry) {
        // A lone voter has no peers, and this one opens no port for brokers on other machines.
        return;
    }

    // Users and ACLs are stored in the registry, so an open one would bypass the broker's access control.
    // An operator who gives either of these options has decided how it is protected.
    let operator_has_decided =
        translator.given("secure").is_some() || translator.given("coordinator-listen").is_some();
    let mut registry_stays_local = false;
    if spans_machines && wants_private_registry && !operator_has_decided {
        registry_stays_local = keep_registry_local(translator, origin);
    } else if spans_machines && has_access_control(translator, listeners) && !operator_has_decided {
        // A controller without a broker can't close the port: its brokers are on other machines.
        let text = format!(
            "the registry, which stores users and ACLs, is open to anybody on port {COORDINATOR_PORT}; give --secure"
        );
        translator.warn(origin, text);
    }

    let Some(controller) = &listeners.controller else { return };
    let Some(address) = translator.listen_address(&listeners.origin, &controller.host, controller.port)
    else {
        return;
    };
    if !is_standalone {
        translator.option(&listeners.origin, "peer-listen", address);
    }

    // Peers catch up over the controller's port too, so the ensemble exposes no port that Kafka didn't.
    let has_given_port =
        translator.given("peer-listen").is_some() || translator.given("bulk-listen").is_some();
    if registry_stays_local && !has_given_port {
        translator.option(&listeners.origin, "bulk-listen", address);
    }

    // Brokers that are no controllers look for the registry at this port of each voter.
    if spans_machines && !registry_stays_local {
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
    if translator.input.machine.has_exposed_registry(data_dir) {
        let text = format!(
            "the registry stays open to anybody on port {COORDINATOR_PORT}, as at the last start; give --secure, or \
             if all brokers are voters --coordinator-listen {PRIVATE_COORDINATOR}"
        );
        translator.warn(origin, text);
        return false;
    }

    translator.option(origin, "coordinator-listen", PRIVATE_COORDINATOR);
    let text = "the registry stays on loopback; brokers that are no voters need --secure or \
                --coordinator-listen here";
    translator.warn(origin, text);
    true
}

fn is_local(host: &str) -> bool {
    ["localhost", "[::1]"].contains(&host) || host.starts_with("127.")
}

fn has_access_control(translator: &Translator<'_>, listeners: &Listeners) -> bool {
    let authorizer = translator.settings.get("authorizer.class.name");
    listeners.is_any_secured() || authorizer.is_some_and(|class| !class.value.is_empty())
}

/// Parses a list of `[ID@]HOST:PORT`. `None` if it is empty, or if any item is malformed.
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
        // One ZooKeeper on loopback suggests a single broker. Any other may be shared by several, which
        // would each become a cluster of their own.
        let is_single_local =
            !servers.contains(',') && is_local(host_and_port(servers).map_or(servers, |(host, _)| host));
        let has_voters = VOTERS.iter().any(|key| super::logins::value(translator, key).is_some());

        match ["coordinator", "servers", "join"].into_iter().find(|flag| translator.given(flag).is_some()) {
            Some(flag) => translator.no_effect(&connect.origin, format!("--{flag} is given")),
            None if has_voters => translator.no_effect(&connect.origin, "KRaft's voters are given"),
            None if !is_single_local => {
                translator.push(&connect.origin, Outcome::Error(Rejection::SharedZooKeeper))
            }
            None => translator.warn(
                &connect.origin,
                "this ZooKeeper is not used, and the server coordinates itself; brokers of one cluster need \
                 --servers, or --coordinator with a path that Kafka doesn't use",
            ),
        }
    }

    // A protected ZooKeeper must not silently become an open registry.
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
