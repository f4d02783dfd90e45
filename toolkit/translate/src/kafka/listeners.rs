//! Separates the controller's listener from those of clients, and fits these to `--listen` and `--advertise`.
//!
//! *Own* configs are those of `--set`. They take precedence over Kafka's settings, which `Translator::config`
//! then only reports. `listed` and `advertised` are Kafka's two settings, and `announced` is the latter as
//! parsed. `LISTENER` is PLAINTEXT, which names both the default listener and its protocol.

use std::collections::BTreeMap;

use loggos_config::LISTENER;

use super::images::BITNAMI;
use crate::finding::Origin;
use crate::translator::{Setting, Translator, host_and_port};

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const MAP: &str = "listener.security.protocol.map";
const INTER_BROKER: [&str; 2] = ["inter.broker.listener.name", "security.inter.broker.protocol"];
const PROTOCOLS: [&str; 4] = [LISTENER, "SSL", "SASL_PLAINTEXT", "SASL_SSL"];
const DEFAULT_PORT: &str = "9092";

#[derive(Clone)]
pub(super) struct Listener {
    /// In capitals.
    pub name: String,
    pub host: String,
    pub port: u16,
    pub protocol: String,
}

impl Listener {
    pub fn has_sasl(&self) -> bool {
        self.protocol.starts_with("SASL")
    }

    pub fn has_tls(&self) -> bool {
        self.protocol.ends_with("SSL")
    }

    /// How the configs of this listener begin.
    pub fn prefix(&self) -> String {
        format!("listener.name.{}.", self.name.to_ascii_lowercase())
    }
}

pub(super) struct Listeners {
    pub origin: Origin,
    pub clients: Vec<Listener>,
    /// Whether Kafka's file or variables describe a listener for clients, even if `--set` replaces it.
    pub describes_kafka: bool,
    /// Where this node's controller listens.
    pub controller: Option<Listener>,
    /// Whether controllers require TLS or SASL.
    pub is_controller_secured: bool,
    controller_names: Vec<String>,
}

impl Listeners {
    pub fn is_controller(&self, name: &str) -> bool {
        self.controller_names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    pub fn has(&self, name: &str) -> bool {
        self.clients.iter().any(|listener| listener.name.eq_ignore_ascii_case(name))
    }

    pub fn is_any_secured(&self) -> bool {
        self.clients.iter().any(|listener| listener.protocol != LISTENER)
    }
}

/// `has_file` brings Kafka's default listener. Variables alone leave ours, unless they name another.
pub(super) fn translate(translator: &mut Translator<'_>, has_file: bool, has_broker: bool) -> Listeners {
    let input = translator.input;
    let own = |key: &str| input.given.configs.get(key);
    let map = translator.take(MAP);
    let protocols = protocols(translator, map.as_ref(), own(MAP));

    let mut listed = translator.take(LISTENERS);
    let mut advertised = translator.take(ADVERTISED);
    old_keys(translator, &mut listed, &mut advertised);
    let mut announced = advertised.as_ref().map(|all| parse(translator, all, &protocols)).unwrap_or_default();
    let clients = match &listed {
        Some(listed) => parse(translator, listed, &protocols),
        None => implied(advertised.as_ref(), &announced, has_file, &protocols),
    };
    let origin = listed.as_ref().or(advertised.as_ref()).map(|setting| setting.origin.clone());
    let origin = origin.unwrap_or(Origin::Default(LISTENERS));

    let mut found = split_off_controller(translator, origin, clients, &protocols);
    announced.retain(|listener| !found.controller_names.contains(&listener.name));
    let inter_broker: Vec<_> =
        INTER_BROKER.iter().filter_map(|key| Some((*key, translator.take(key)?))).collect();
    if !has_broker {
        let unused = map.iter().chain(&advertised).chain(inter_broker.iter().map(|(_, setting)| setting));
        for setting in unused {
            translator.no_effect(&setting.origin, "this server runs no broker");
        }
        if let Some(listed) = &listed {
            translator.no_effect(&listed.origin, "only the controller's listener counts");
        }
        return found;
    }

    let inter_broker_names = inter_broker.iter().map(|(_, setting)| (&setting.origin, &setting.value));
    let announced_names =
        advertised.iter().flat_map(|all| announced.iter().map(move |one| (&all.origin, &one.name)));
    for (origin, name) in inter_broker_names.chain(announced_names) {
        if !found.has(name) && !found.clients.is_empty() && own(LISTENERS).is_none() {
            translator.reject(origin, format!("there is no listener {name}"));
        }
    }
    check_clients(translator, &found, listed.as_ref());

    let mut is_reduced = false;
    if !found.clients.is_empty() && own(LISTENERS).is_none() {
        fit_listen(translator, &mut found, &mut announced, listed.is_some());
        is_reduced = fit_advertise(translator, &mut found, &mut announced);
    }
    if !found.clients.is_empty() {
        translator.config(&found.origin, LISTENERS, joined(&found.clients));
    }
    if let Some(value) = own(LISTENERS) {
        // The remaining steps go by the listeners that will really open. The broker reports their mistakes.
        found.clients = value.split(',').filter_map(|item| listener(item, &protocols)).collect();
    }

    announced.retain(|listener| found.has(&listener.name));
    match advertised {
        Some(all) if announced.is_empty() => {
            translator.warn(&all.origin, "it names no listener that is in use")
        }
        Some(all) => translator.config(&all.origin, ADVERTISED, joined(&announced)),
        None => {}
    }
    if let Some(map) = &map {
        translate_map(translator, map, &found);
    }

    // The listener for brokers is kept only if it still exists, and neither a flag nor `--set` chooses one.
    let has_own = INTER_BROKER.iter().any(|key| own(key).is_some());
    for (key, setting) in inter_broker {
        if found.has(&setting.value) && !is_reduced && !has_own {
            translator.config(&setting.origin, key, &setting.value);
        } else {
            translator.no_effect(&setting.origin, "other settings decide where brokers connect");
        }
    }
    found
}

fn split_off_controller(
    translator: &mut Translator<'_>,
    origin: Origin,
    mut clients: Vec<Listener>,
    protocols: &BTreeMap<String, String>,
) -> Listeners {
    let names = translator.take("controller.listener.names");
    let mut controller_names: Vec<_> =
        names.iter().flat_map(Setting::items).map(str::to_ascii_uppercase).collect();
    if let Some(names) = &names {
        translator.no_effect(&names.origin, "the coordinator takes the place of these listeners");
    }

    let is_secured = |name: &String| protocols.get(name).is_some_and(|protocol| protocol != LISTENER);
    let is_controller_secured = controller_names.iter().any(is_secured);
    let controller =
        clients.iter().find(|listener| controller_names.first() == Some(&listener.name)).cloned();

    // The broker refuses a listener of this name, so it counts as the controller's even if it isn't listed.
    controller_names.push("CONTROLLER".to_owned());
    clients.retain(|listener| !controller_names.contains(&listener.name));
    let describes_kafka = !clients.is_empty();
    Listeners { origin, clients, describes_kafka, controller, is_controller_secured, controller_names }
}

fn check_clients(translator: &mut Translator<'_>, found: &Listeners, listed: Option<&Setting>) {
    for listener in found.clients.iter().filter(|listener| !PROTOCOLS.contains(&listener.protocol.as_str())) {
        let text = format!(
            "{} has no security protocol; add one of {} to {MAP}",
            listener.name,
            PROTOCOLS.join(", ")
        );
        translator.reject(&found.origin, text);
    }

    if let Some(listed) = listed
        && found.clients.is_empty()
    {
        translator.reject(&listed.origin, "a broker needs a listener besides the controller's");
    }
}

/// Keeps the entries of the protocol map that the clients' listeners need.
fn translate_map(translator: &mut Translator<'_>, map: &Setting, found: &Listeners) {
    let mapped = found.clients.iter().filter(|listener| listener.name != listener.protocol);
    let mapped: Vec<_> = mapped.map(|listener| format!("{}:{}", listener.name, listener.protocol)).collect();
    if mapped.is_empty() {
        translator.no_effect(&map.origin, "each listener is named as its protocol");
    } else {
        translator.config(&map.origin, MAP, mapped.join(","));
    }
}

/// The protocol of each listener's name.
fn protocols(
    translator: &mut Translator<'_>,
    map: Option<&Setting>,
    own: Option<&String>,
) -> BTreeMap<String, String> {
    let pair = |item: &str| {
        let (name, protocol) = item.split_once(':')?;
        Some((name.trim().to_ascii_uppercase(), protocol.trim().to_ascii_uppercase()))
    };
    if let Some(map) = map
        && let Some(item) = map.items().find(|item| pair(item).is_none())
    {
        translator.reject(&map.origin, format!("'{item}' is not NAME:PROTOCOL"));
    }

    let pairs =
        own.or(map.map(|map| &map.value)).into_iter().flat_map(|text| text.split(',')).filter_map(pair);
    PROTOCOLS.into_iter().map(|name| (name.to_owned(), name.to_owned())).chain(pairs).collect()
}

/// `host.name` and `port`, which describe a listener where there is no list.
fn old_keys(translator: &mut Translator<'_>, listed: &mut Option<Setting>, advertised: &mut Option<Setting>) {
    let [host, port, advertised_host, advertised_port] =
        ["host.name", "port", "advertised.host.name", "advertised.port"].map(|key| translator.take(key));
    let listed_port = listed.as_ref().and_then(|all| Some(host_and_port(all.items().next()?)?.1.to_string()));
    let text = |setting: &Option<Setting>| setting.as_ref().map(|setting| setting.value.clone());
    let own_port = listed_port.or(text(&port)).unwrap_or(DEFAULT_PORT.to_owned());
    let addresses = [
        (text(&host), own_port.clone()),
        (text(&advertised_host).or(text(&host)), text(&advertised_port).unwrap_or(own_port)),
    ];

    // The first old key of each pair fills its list with the whole address, unless that list is given.
    let keys =
        [(LISTENERS, listed, [host, port]), (ADVERTISED, advertised, [advertised_host, advertised_port])];
    for ((key, list, old), (host, port)) in keys.into_iter().zip(addresses) {
        for setting in old.into_iter().flatten() {
            if list.is_some() {
                translator.no_effect(&setting.origin, format!("{key} has the whole address"));
            } else {
                let value = format!("{LISTENER}://{}:{port}", host.as_deref().unwrap_or_default());
                *list = Some(Setting { origin: setting.origin, value });
            }
        }
    }
}

fn listener(item: &str, protocols: &BTreeMap<String, String>) -> Option<Listener> {
    let (name, address) = item.split_once("://")?;
    let name = name.trim().to_ascii_uppercase();
    let (host, port) = host_and_port(address)?;
    let protocol = protocols.get(&name).cloned().unwrap_or_default();
    Some(Listener { name, host: host.to_owned(), port, protocol })
}

fn parse(
    translator: &mut Translator<'_>,
    setting: &Setting,
    protocols: &BTreeMap<String, String>,
) -> Vec<Listener> {
    let parsed = setting.items().filter_map(|item| {
        let found = listener(item, protocols);
        if found.is_none() {
            translator.reject(&setting.origin, format!("'{item}' is not NAME://HOST:PORT"));
        }
        found
    });
    parsed.collect()
}

/// The listeners where none is listed: Kafka's default or, as in the images of Apache and Confluent, the
/// advertised ones on all interfaces.
fn implied(
    advertised: Option<&Setting>,
    announced: &[Listener],
    has_file: bool,
    protocols: &BTreeMap<String, String>,
) -> Vec<Listener> {
    let derives = |all: &Setting| match &all.origin {
        Origin::Variable(name) => !name.starts_with(BITNAMI) && name.ends_with("LISTENERS"),
        _ => false,
    };
    if advertised.is_some_and(derives) || announced.iter().any(|listener| listener.name != LISTENER) {
        return announced
            .iter()
            .map(|listener| Listener { host: String::new(), ..listener.clone() })
            .collect();
    }

    let is_secured = protocols.get(LISTENER).is_some_and(|protocol| protocol != LISTENER);
    let is_meant = has_file || advertised.is_some() || is_secured;
    if !is_meant {
        return Vec::new();
    }
    listener(&format!("{LISTENER}://:{DEFAULT_PORT}"), protocols).into_iter().collect()
}

/// `--listen` is the address of the listener with its port, or else of the first. That keeps its protocol.
fn fit_listen(
    translator: &mut Translator<'_>,
    all: &mut Listeners,
    announced: &mut Vec<Listener>,
    is_listed: bool,
) {
    let Some((host, port)) = translator.given("listen").and_then(host_and_port) else { return };
    let index = all.clients.iter().position(|listener| listener.port == port).unwrap_or(0);
    let chosen = all.clients.remove(index);
    if chosen.port != port && is_listed {
        translator.warn(&all.origin, format!("--listen is given, so {} listens there", chosen.name));
        announced.retain(|listener| listener.name != chosen.name || listener.port != chosen.port);
    }
    all.clients.insert(0, Listener { host: host.to_owned(), port, ..chosen });
}

/// `--advertise` describes the default listener, which then is the only one. Returns whether it is.
fn fit_advertise(
    translator: &mut Translator<'_>,
    all: &mut Listeners,
    announced: &mut Vec<Listener>,
) -> bool {
    let flags = ["advertise", "replication-advertise"];
    let Some(flag) = flags.into_iter().find(|flag| translator.given(flag).is_some()) else { return false };
    if all.is_any_secured() {
        translator
            .reject(&all.origin, format!("--{flag} is for a single listener without TLS or SASL; remove it"));
        return false;
    }

    if all.clients.len() > 1 {
        let text = format!("--{flag} is given, so only {} is opened", all.clients[0].name);
        translator.warn(&all.origin, text);
    }
    all.clients.truncate(1);
    announced.retain(|listener| listener.name == all.clients[0].name && flag != "advertise");
    for listener in all.clients.iter_mut().chain(announced) {
        listener.name = LISTENER.to_owned();
    }
    true
}

fn joined(listeners: &[Listener]) -> String {
    let items = listeners.iter().map(|Listener { name, host, port, .. }| format!("{name}://{host}:{port}"));
    items.collect::<Vec<_>>().join(",")
}
