//! Checks of the broker configs that don't have the effect that they seem to have.

use std::collections::BTreeMap;

use loggos_config::{agreement, topic_key};
use loggos_inspect::model::hosts::Hosts;
use loggos_inspect::{Inspector, Kind};
use loggos_protocol::facts::{DifferingDefault, Query};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::printable::shell_word;

use super::check::Check;

/// Queries every broker. None of the checks is listed unless it fails.
pub async fn checks(inspector: &Inspector, hosts: &Hosts) -> Vec<Check> {
    // Each broker knows all differences, unless it is of an earlier version.
    let mut differences = BTreeMap::<String, DifferingDefault>::new();
    let mut cordons = BTreeMap::<String, Vec<BrokerId>>::new();
    for &id in inspector.metadata.brokers.keys() {
        let facts = inspector.extra_facts(id, &Query::default()).await.unwrap_or_default();
        differences.extend(facts.differing_defaults.into_iter().map(|one| (one.name.clone(), one)));
        for entry in facts.unknown_cordoned_dirs {
            cordons.entry(entry).or_default().push(id);
        }
    }

    let defaults = differences.values().map(|difference| default_check(difference, hosts));
    defaults.chain(cordons.iter().map(|(entry, brokers)| cordon_check(entry, brokers, hosts))).collect()
}

fn default_check(difference: &DifferingDefault, hosts: &Hosts) -> Check {
    let DifferingDefault { name, in_effect, brokers, .. } = difference;
    let values = brokers.iter().map(|(value, ids)| format!("{value} on broker {}", hosts.brokers(ids)));
    let values = Vec::from_iter(values).join("; ");
    let effect = match in_effect {
        Some(value) => format!("it stays {value} for all until they agree"),
        None => "each applies its own until they agree".to_owned(),
    };

    let restart = "start all brokers with the same value";
    let remedy = match settling_commands(difference) {
        Some(commands) => format!("{restart}, or run `{commands}`"),
        None => restart.to_owned(),
    };
    let finding = format!("the brokers' defaults for {name} differ ({values}), so {effect}");
    Check::warning(Kind::TopicDefaults, finding, &remedy)
}

/// The commands after which all brokers have one value; `None` for a config of a later version.
fn settling_commands(difference: &DifferingDefault) -> Option<String> {
    let name = topic_key(&difference.name)?.synonyms.first()?.name;
    let values = difference.brokers.keys().map(String::as_str);
    let value = agreement::settlement(difference.in_effect.as_deref(), values)?;

    // A broker's own dynamic config ranks above the one for all brokers.
    let mut commands = vec![format!("loggos config set {name}={}", shell_word(value))];
    for (broker, name) in &difference.overrides {
        commands.push(format!("loggos config reset {name} --broker {broker}"));
    }
    Some(commands.join(" && "))
}

fn cordon_check(entry: &str, brokers: &[BrokerId], hosts: &Hosts) -> Check {
    Check::warning(
        Kind::CordonedLogDirs,
        format!(
            "cordoned.log.dirs has {entry}, which is no log directory of broker {}",
            hosts.brokers(brokers)
        ),
        "name a directory of that broker's log.dirs: loggos config set cordoned.log.dirs=DIRECTORY --broker ID",
    )
}
