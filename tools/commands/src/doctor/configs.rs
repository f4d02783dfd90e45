//! Checks of the broker configs that don't have the effect that they seem to have.

use std::collections::BTreeMap;

use loggos_config::{agreement, topic_key};
use loggos_inspect::Inspector;
use loggos_inspect::model::humanize::some_of;
use loggos_protocol::facts::{DifferingDefault, Query};
use loggos_protocol::ids::BrokerId;

use super::check::Check;

/// Queries every broker. None of the checks is listed unless it fails.
pub async fn checks(inspector: &Inspector) -> Vec<Check> {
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

    let defaults = differences.values().map(default_check);
    defaults.chain(cordons.iter().map(|(entry, brokers)| cordon_check(entry, brokers))).collect()
}

fn default_check(difference: &DifferingDefault) -> Check {
    let DifferingDefault { name, in_effect, brokers, .. } = difference;
    let values = brokers.iter().map(|(value, ids)| format!("{value} on broker {}", some_of(ids)));
    let values = Vec::from_iter(values).join("; ");
    let effect = match in_effect {
        Some(value) => format!("it stays {value} for all until they agree"),
        None => "each applies its own until they agree".to_owned(),
    };

    let restart = "start all brokers with the same value";
    let remedy = match settling_commands(difference) {
        Some(commands) => format!("{restart}, or run: {commands}"),
        None => restart.to_owned(),
    };
    let finding = format!("the brokers' defaults for {name} differ ({values}), so {effect}");
    Check::warning("topic_defaults", finding, &remedy)
}

/// The commands after which all brokers have one value; `None` for a config of a later version.
fn settling_commands(difference: &DifferingDefault) -> Option<String> {
    let name = topic_key(&difference.name)?.synonyms.first()?.name;
    let values = difference.brokers.keys().map(String::as_str);
    let value = agreement::settlement(difference.in_effect.as_deref(), values)?;

    // A broker's own dynamic config ranks above the one for all brokers.
    let mut commands = vec![format!("loggos config set {name}={value}")];
    for (broker, name) in &difference.overrides {
        commands.push(format!("loggos config reset {name} --broker {broker}"));
    }
    Some(commands.join(" && "))
}

fn cordon_check(entry: &str, brokers: &[BrokerId]) -> Check {
    Check::warning(
        "cordoned_log_dirs",
        format!("cordoned.log.dirs has {entry}, which is no log directory of broker {}", some_of(brokers)),
        "name a directory of that broker's log.dirs: loggos config set cordoned.log.dirs=DIRECTORY --broker ID",
    )
}
