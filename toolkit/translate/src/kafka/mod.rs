//! A Kafka broker's keys.
//!
//! | module | responsibility |
//! |---|---|
//! | `images` | variables as keys |
//! | `providers`, `jvm` | placeholders; the JVM's properties |
//! | `table` | whether a key is honoured, harmless or refused |
//! | `listeners` | the listeners of clients and of the controller |
//! | `quorum` | roles, voters and ZooKeeper |
//! | `logins` | SASL mechanisms, JAAS, and defaults that are stricter in Kafka |

mod images;
mod jvm;
mod listeners;
mod logins;
mod providers;
mod quorum;
pub(crate) mod table;

use std::path::Path;

use loggos_config::keys::broker::authorizer_class_name;
use loggos_config::{BROKER_KEYS, IGNORED_KEYS, LISTENER_KEYS, OPTION_KEYS, broker_key};

pub(crate) use self::images::is_controller_image;
use self::listeners::Listeners;
use self::table::Verdict;
use crate::translator::{File, Role, Setting, Translator};
use crate::unknown;

/// Keys that become options, besides those that brokers report.
const OPTION_NAMES: &[&str] = &[
    "advertised.host.name",
    "advertised.port",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "host.name",
    "log.dir",
    "port",
    "process.roles",
];

fn names() -> impl Iterator<Item = &'static str> {
    let keys = [BROKER_KEYS.as_slice(), IGNORED_KEYS, LISTENER_KEYS, OPTION_KEYS];
    keys.into_iter().flatten().map(|key| key.name).chain(OPTION_NAMES.iter().copied())
}

pub(crate) fn is_key(name: &str) -> bool {
    broker_key(name).is_some() || OPTION_NAMES.contains(&name)
}

/// Returns whether the node is only a controller.
pub(crate) fn translate(translator: &mut Translator<'_>, file: Option<&File>) -> bool {
    if let Some(file) = file {
        for entry in &file.entries {
            translator.add(&entry.key, Setting::of_entry(&file.path, entry));
        }
    }
    images::add_variables(translator);
    let unresolved = providers::resolve(translator);

    let roles = quorum::roles(translator);
    let has_broker = roles.is_broker && translator.input.role != Role::Coordinator;
    let id = identity(translator, has_broker);
    directories(translator);
    let listeners = listeners::translate(translator, file.is_some(), has_broker);
    quorum::translate(translator, roles, id, &listeners);

    if has_broker {
        let mut properties = jvm::properties(translator);
        let jaas = properties.remove("java.security.auth.login.config");
        logins::translate(translator, &listeners, jaas);
        jvm::translate(translator, &listeners, properties);
    }
    flush_policy(translator);

    for (key, setting) in std::mem::take(&mut translator.settings) {
        config(translator, &key, &setting, &listeners, has_broker);
    }
    unresolved.report(translator);
    !has_broker
}

/// Kafka's interval applies only where it hides nothing. Its count goes with it, because alone that
/// would leave records unflushed for ever.
fn flush_policy(translator: &mut Translator<'_>) {
    const INTERVAL: &str = "log.flush.interval.ms";
    let applies = translator.input.given.configs.contains_key(INTERVAL)
        || logins::value(translator, "loggos.expose").is_some_and(|expose| expose == "appended");
    if applies && let Some(interval) = translator.take(INTERVAL) {
        translator.config(&interval.origin, INTERVAL, interval.value);
    } else if translator.settings.contains_key(INTERVAL)
        && let Some(count) = translator.take("log.flush.interval.messages")
    {
        translator.no_effect(&count.origin, format!("it is left out with {INTERVAL}"));
    }
}

/// Returns the node's id.
fn identity(translator: &mut Translator<'_>, has_broker: bool) -> Option<i32> {
    let setting = translator.take_first(&["node.id", "broker.id"]);
    let id = setting.as_ref().and_then(|setting| translator.number(setting, -1));
    match (setting, id) {
        (Some(setting), Some(id)) if has_broker => translator.option(&setting.origin, "broker-id", id),
        (Some(setting), Some(_)) => {
            translator.no_effect(&setting.origin, "the coordinator numbers its servers")
        }
        _ => {}
    }

    for (key, flag) in [
        ("broker.rack", "rack"),
        ("cluster.id", "cluster-id"),
        ("zookeeper.session.timeout.ms", "session-timeout-ms"),
    ] {
        let Some(setting) = translator.take(key) else { continue };
        if !has_broker {
            translator.no_effect(&setting.origin, "this server runs no broker");
            continue;
        }

        // `number` reports a timeout that is invalid.
        let is_valid = !key.ends_with(".ms") || translator.number(&setting, 1).is_some();
        if is_valid {
            translator.option(&setting.origin, flag, &setting.value);
        }
    }
    id
}

fn directories(translator: &mut Translator<'_>) {
    if let Some(Setting { origin, value }) = translator.take("metadata.log.dir") {
        translator.no_effect(&origin, "the coordinator keeps the metadata in the data directory");
        translator.translation.directories.push((origin, value));
    }

    let Some(setting) = translator.take_first(&["log.dirs", "log.dir"]) else { return };
    let Some(first) = setting.items().next() else {
        translator.reject(&setting.origin, "it names no directory");
        return;
    };

    // A server leaves its lock file in the data directory, which so stays the same if the list is reordered.
    let has = |dir: &str, file: &str| translator.input.machine.read(&Path::new(dir).join(file)).is_ok();
    let data_dir = setting.items().find(|dir| has(dir, "lock")).unwrap_or(first);
    // Kafka would not start again beside a directory that it doesn't know.
    let (kafkas, ours): (Vec<_>, Vec<_>) = setting
        .items()
        .partition(|dir| *dir != data_dir && has(dir, "meta.properties") && !has(dir, "broker/broker.json"));

    translator.option(&setting.origin, "data-dir", data_dir);
    // With a data directory elsewhere, as after an import, the list is still Kafka's.
    let is_listed = |given: &str| ours.iter().any(|dir| Path::new(dir) == Path::new(given));
    if translator.given("data-dir").is_none_or(is_listed) {
        if ours.len() > 1 {
            let log_dirs: Vec<_> =
                ours.iter().map(|dir| Path::new(dir).join("broker").display().to_string()).collect();
            translator.option(&setting.origin, "log-dirs", log_dirs.join(","));
        }
        for dir in kafkas {
            translator.warn(&setting.origin, format!("{dir} is not used while it holds Kafka's files"));
        }
    }

    let all = setting.items().map(|dir| (setting.origin.clone(), dir.to_owned()));
    translator.translation.directories.extend(all);
}

/// Translates a key that needs no other.
fn config(
    translator: &mut Translator<'_>,
    key: &str,
    setting: &Setting,
    listeners: &Listeners,
    has_broker: bool,
) {
    let origin = &setting.origin;
    let value = setting.value.as_str();
    let scoped = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    if scoped.is_some_and(|(name, _)| listeners.is_controller(name)) {
        translator.no_effect(origin, "the coordinator takes the place of the controller listener");
        return;
    }
    if key == "remote.log.storage.system.enable" && !setting.is_false() && translator.given("tier").is_none()
    {
        translator.warn(origin, "Loggos takes no storage plug-in; name the bucket with --tier URL");
        return;
    }

    let known = match Verdict::of_broker_key(key, value) {
        Verdict::Honoured(known) => known,
        Verdict::Harmless(why) => {
            translator.no_effect(origin, why);
            return;
        }
        Verdict::LeftBehind(why) => {
            translator.warn(origin, why);
            return;
        }
        Verdict::Refused(why) => {
            translator.reject(origin, why);
            return;
        }
        Verdict::Unknown => {
            unknown::report(translator, origin, key, names());
            return;
        }
    };

    let value = match value {
        "kafka.security.auth.SimpleAclAuthorizer" => loggos_config::STANDARD_AUTHORIZER,
        other => other,
    };
    let is_for_logins = known.name.starts_with("ssl.") || known.name.starts_with("sasl.");
    let is_meant_empty =
        ["log.cleanup.policy", "ssl.endpoint.identification.algorithm"].contains(&known.name);

    match known.validate(value) {
        _ if value.is_empty() && !is_meant_empty => translator.no_effect(origin, "it is empty"),
        _ if translator.input.given.configs.contains_key(key) => translator.config(origin, key, value),
        Err(_) if known.name == authorizer_class_name.name => {
            let text = format!("Loggos can't load {value}; it enforces ACLs as Kafka's own authorizers do");
            translator.reject(origin, text);
        }
        Err(_) if loggos_config::is_sensitive(key) => translator.reject(origin, "its value is invalid"),
        Err(error) => translator.reject(origin, error),
        Ok(_) if !has_broker => translator.no_effect(origin, "this server runs no broker"),
        Ok(_) if scoped.is_some_and(|(name, _)| !listeners.has(name)) => {
            translator.warn(origin, "there is no listener of that name, so it is ignored, as by Kafka");
        }
        // They would change the default listener under --secure, which Kafka doesn't have.
        Ok(_) if is_for_logins && !listeners.is_any_secured() => {
            translator.warn(origin, "no listener has TLS or SASL, so it is ignored, as by Kafka");
        }
        Ok(_) if value.starts_with("env:") || value == "***" => {
            translator
                .reject(origin, format!("--set can't take this value literally; give --set {key}=@FILE"));
        }
        Ok(_) => {
            let escape = if value.starts_with('@') && !images::is_file_reference(origin) { "@" } else { "" };
            translator.config(origin, key, format!("{escape}{value}"));
        }
    }
}
