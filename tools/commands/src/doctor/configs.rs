//! Checks of the broker configs that don't have the effect that they seem to have.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::{Key, agreement};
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
    let finding = match in_effect {
        Some(value) if brokers.len() == 1 => format!(
            "the default for {name} stays {value}, which no broker has ({values}): only an operator makes a \
             default delete more"
        ),
        Some(value) => format!(
            "the brokers' defaults for {name} differ ({values}), so it stays {value} for all until they agree"
        ),
        None => format!(
            "the brokers' defaults for {name} differ ({values}), so each applies its own until they agree"
        ),
    };

    let remedy = remedy(difference).unwrap_or_else(|| "start all brokers with the same value".to_owned());
    Check::warning(Kind::TopicDefaults, finding, &remedy)
}

/// How all brokers get one value, and which values delete more; `None` for a config of a later version.
fn remedy(difference: &DifferingDefault) -> Option<String> {
    let key = agreement::keys().find(|key| key.name == difference.name)?;
    let in_effect = difference.in_effect.as_deref();
    let values = difference.brokers.keys().map(String::as_str);
    let advised = agreement::settlement(key, in_effect, values.clone())?;

    let commands = settling_commands(key, advised, difference)?;
    let mut remedy = format!("start all brokers with {advised}, or run `{commands}`");

    let loss = if key.is_agreed { "forgets what" } else { "deletes records which" };
    let others: BTreeSet<&str> = values.chain(in_effect).collect();
    if let Some(other) = others.iter().find(|other| agreement::deletes_more(key, other, advised)) {
        remedy += &format!(". That {loss} {other} keeps");
    }
    if let Some(other) = others.iter().find(|other| agreement::deletes_more(key, advised, other)) {
        remedy += &format!(". Setting {other} instead {loss} {advised} keeps");
    }
    Some(remedy)
}

/// The commands after which all brokers have this `value`.
fn settling_commands(key: &Key, value: &str, difference: &DifferingDefault) -> Option<String> {
    let name = key.broker_keys().first()?.name;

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

#[cfg(test)]
mod tests {
    use super::*;

    fn remedy_for(name: &str, in_effect: &str, values: &[&str]) -> String {
        let mut difference = DifferingDefault::default();
        difference.name = name.to_owned();
        difference.in_effect = Some(in_effect.to_owned());
        difference.brokers = values.iter().map(|value| ((*value).to_owned(), Vec::new())).collect();
        remedy(&difference).expect("a known config")
    }

    #[test]
    fn a_value_that_deletes_more_is_never_advised_in_silence() {
        assert_eq!(
            remedy_for("retention.ms", "5", &["5", "-1"]),
            "start all brokers with -1, or run `loggos config set log.retention.ms=-1`. Setting 5 instead \
             deletes records which -1 keeps"
        );

        assert_eq!(
            remedy_for("offsets.retention.minutes", "70", &["5", "70"]),
            "start all brokers with 70, or run `loggos config set offsets.retention.minutes=70`. Setting 5 \
             instead forgets what 70 keeps"
        );

        let policy = remedy_for("cleanup.policy", "delete", &["compact", "delete"]);
        assert!(policy.contains("policy=delete`. That deletes records which compact keeps"), "{policy}");
        assert!(!remedy_for("segment.ms", "5", &["5", "70"]).contains("deletes"));
    }
}
