//! Decides on which defaults the brokers agree, so that no single broker's configs decide what the cluster
//! deletes. Pure.
//!
//! A *default* is the value that broker configs give a topic config, or a broker config that is declared
//! [agreed](Key::is_agreed). Each is settled by itself, under the name of that config and in a form that is
//! equal for all spellings of a value. The registry keeps the values on which all brokers last agreed.
//!
//! The *participants* are the brokers that run or hold replicas. They change without an operator, so their
//! agreement alone never makes a default [delete more](deletes_more).

use std::collections::BTreeSet;

use crate::keys::topic::{
    cleanup_policy, delete_retention_ms, flush_messages, flush_ms, local_retention_bytes, local_retention_ms,
    max_compaction_lag_ms, min_compaction_lag_ms, min_insync_replicas, retention_bytes, retention_ms,
    unclean_leader_election_enable,
};
use crate::value::list_items;
use crate::{BROKER_KEYS, ConfigSources, Configs, Key, Source, Synonym, TOPIC_KEYS};

/// The value of a default that no broker config sets, where that is not the same as setting its built-in
/// value.
pub const UNSET: &str = "unset";

/// The topic configs whose default a broker config gives, and the agreed broker configs. A local retention
/// stays each broker's own: it deletes no record, and `--tier` implies one that a broker without the tier
/// lacks.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    let is_local = |key: &Key| [local_retention_bytes.name, local_retention_ms.name].contains(&key.name);
    let of_topics = TOPIC_KEYS.iter().filter(move |key| !key.synonyms.is_empty() && !is_local(key));
    of_topics.chain(BROKER_KEYS.iter().filter(|key| key.is_agreed))
}

/// The defaults of a broker with these `startup` configs, which it publishes when it registers.
/// Built-in values are included, because another version may have others. No other config is, and so no
/// secret.
pub fn published(startup: &Configs) -> Configs {
    let sources = ConfigSources { startup: startup.clone(), ..ConfigSources::default() };
    let own = |key: &'static Key| {
        let value = match sources.first_set(key.broker_keys()) {
            Some(synonym) => comparable(key, &synonym),
            None if differs_when_unset(key) => UNSET.to_owned(),
            None => key.default?.to_owned(),
        };
        Some((key.name.to_owned(), value))
    };
    keys().filter_map(own).collect()
}

/// Whether it matters that a broker config sets this default at all. `flush.ms` alone ends flushing by count,
/// and new topics imply a `min.insync.replicas` unless one is set.
fn differs_when_unset(key: &Key) -> bool {
    [flush_messages, flush_ms, min_insync_replicas].iter().any(|known| known.name == key.name)
}

fn is_retention(key: &Key) -> bool {
    key.is_agreed || [retention_bytes.name, retention_ms.name].contains(&key.name)
}

/// A value as a number. No limit is the greatest, and so is a deletion that is switched off.
fn size(value: &str) -> Option<i64> {
    match value {
        "-1" | "false" => Some(i64::MAX),
        "true" => Some(0),
        number => number.parse().ok(),
    }
}

/// Whether the value `to` can delete or forget what `from` keeps. A change between `compact` and `delete`
/// does so in both directions.
pub fn deletes_more(key: &Key, from: &str, to: &str) -> bool {
    let delays = [delete_retention_ms, max_compaction_lag_ms, min_compaction_lag_ms];
    if is_retention(key) || delays.iter().any(|delay| delay.name == key.name) {
        size(from).zip(size(to)).is_some_and(|(from, to)| to < from)
    } else if key.name == cleanup_policy.name {
        let before = list_items(from);
        list_items(to).iter().any(|policy| !before.contains(policy))
    } else if key.name == unclean_leader_election_enable.name {
        !from.eq_ignore_ascii_case("true") && to.eq_ignore_ascii_case("true")
    } else {
        false
    }
}

/// The value that `synonym` gives `key`, in the form that agreements have.
pub(crate) fn comparable(key: &Key, synonym: &Synonym) -> String {
    if synonym.source == Source::Default && differs_when_unset(key) {
        return UNSET.to_owned();
    }

    let value = synonym.converted();
    if is_retention(key) && value.starts_with('-') {
        return "-1".to_owned();
    }
    if key.kind.is_list() {
        let mut items = list_items(&value);
        items.sort_unstable();
        return items.join(",");
    }
    value
}

/// The agreed value of a default, unless there is none that this version can read.
pub(crate) fn agreed_value(agreed: &Configs, key: &Key) -> Option<String> {
    if key.broker_keys().is_empty() {
        return None;
    }

    let value = agreed.get(key.name)?;
    if value == UNSET && differs_when_unset(key) { Some(value.clone()) } else { key.read_stored(value) }
}

/// The defaults that one broker would apply by itself.
#[derive(Clone, Debug)]
pub struct Proposal {
    published: Configs,
    dynamic: ConfigSources,
    is_running: bool,
}

impl Proposal {
    /// `published` is empty for a broker that has never run, or last ran a version that publishes nothing.
    pub fn new(published: Configs, broker: Configs, cluster_default: Configs) -> Self {
        let dynamic = ConfigSources { broker, cluster_default, ..ConfigSources::default() };
        Self { published, dynamic, is_running: true }
    }

    #[must_use]
    pub fn stopped(self) -> Self {
        Self { is_running: false, ..self }
    }

    pub const fn published(&self) -> &Configs {
        &self.published
    }

    /// The defaults for which the broker has another value than in a run that `published` these.
    pub fn changed_since(&self, published: &Configs) -> Changed {
        let earlier = Self { published: published.clone(), ..self.clone() };
        let has_changed = |key: &&Key| earlier.value(key).is_some_and(|value| Some(value) != self.value(key));
        keys().filter(has_changed).map(|key| key.name).collect()
    }

    /// The broker's value for one of the [`keys`]; `None` if it is unknown.
    pub fn value(&self, key: &Key) -> Option<String> {
        match self.dynamic.first_set(key.broker_keys()) {
            Some(synonym) => Some(comparable(key, &synonym)),
            None => self.published.get(key.name).cloned(),
        }
    }

    /// The dynamic configs of this broker alone that give it a value for one of the [`keys`].
    pub fn overrides(&self, key: &Key) -> Vec<&'static str> {
        let names = key.broker_keys().iter().map(|synonym| synonym.name);
        names.filter(|name| self.dynamic.broker.contains_key(*name)).collect()
    }

    fn publishes(&self, name: &str) -> bool {
        self.published.contains_key(name)
    }
}

/// The defaults that an operator has just changed, by the names of their [`keys`].
pub type Changed = BTreeSet<&'static str>;

/// The defaults that a request sets or resets, which applies `change` to the dynamic configs `stored`. One
/// that it sets to the stored value counts too: that value may not be in effect.
pub fn changed_by_request(stored: &Configs, change: impl Fn(Configs) -> Option<Configs>) -> Changed {
    let Some(after) = change(stored.clone()) else { return Changed::new() };

    let mut without_defaults = stored.clone();
    for synonym in keys().flat_map(Key::broker_keys) {
        without_defaults.remove(synonym.name);
    }
    let set = change(without_defaults).unwrap_or_default();

    let is_named = |name: &str| set.contains_key(name) || stored.get(name) != after.get(name);
    let changed = keys().filter(|key| key.broker_keys().iter().any(|synonym| is_named(synonym.name)));
    changed.map(|key| key.name).collect()
}

/// The agreement that follows the `last` one without an operator.
pub fn next(last: &Configs, participants: &[Proposal]) -> Configs {
    next_after(last, participants, &Changed::new())
}

/// The agreement that follows the `last` one, when an operator has just `changed` some defaults.
///
/// A default takes the value that every participant would apply by itself; one that deletes more only if it
/// is among the `changed`. A retention also rises to the shortest that a majority of running brokers has.
///
/// Brokers that differ in an agreed broker config first agree on the longest value, because a group or a
/// producer may rely on any of them.
pub fn next_after(last: &Configs, participants: &[Proposal], changed: &Changed) -> Configs {
    let mut agreed = last.clone();
    if participants.is_empty() {
        return agreed;
    }

    // After a rollback of all brokers, none has followed the agreement, and their configs may have changed.
    agreed.retain(|name, _| participants.iter().any(|broker| broker.publishes(name)));

    for key in keys() {
        let unanimous = unanimous_value(key, participants);
        let new = match agreed.get(key.name) {
            None if !participants.iter().all(|broker| broker.publishes(key.name)) => None,
            None if key.is_agreed && is_majority_running(participants) => longest_value(key, participants),
            None => unanimous,
            Some(held) => unanimous
                .filter(|value| changed.contains(key.name) || !deletes_more(key, held, value))
                .or_else(|| raised_retention(key, held, participants)),
        };
        agreed.extend(new.map(|value| (key.name.to_owned(), value)));
    }
    agreed
}

/// The defaults that hold under this agreement. Until an agreed broker config has a first agreement, its
/// longest known value holds. That is not recorded, since a broker with a longer one may be upgraded later.
pub fn in_effect(agreed: &Configs, participants: &[Proposal]) -> Configs {
    let unsettled = keys().filter(|key| key.is_agreed && !agreed.contains_key(key.name));
    let longest = unsettled.filter_map(|key| Some((key.name.to_owned(), longest_value(key, participants)?)));
    agreed.clone().into_iter().chain(longest).collect()
}

/// Whether more than half of the participants run.
pub fn is_majority_running(participants: &[Proposal]) -> bool {
    let running = participants.iter().filter(|broker| broker.is_running).count();
    2 * running > participants.len()
}

/// The defaults of a broker while no majority runs, which delete nothing that its `own` values keep: the
/// stopped brokers may return with these values too. They are never recorded, or a lone broker's longer
/// retention would outlast the outage.
pub fn without_majority(in_effect: &Configs, own: &Proposal) -> Configs {
    let mut spared = in_effect.clone();
    for key in keys() {
        let Some((held, own)) = in_effect.get(key.name).zip(own.value(key)) else { continue };
        if !deletes_more(key, &own, held) {
            continue;
        }

        let value = if key.name == cleanup_policy.name { shared_policy(held, &own) } else { own };
        spared.insert(key.name.to_owned(), value);
    }
    spared
}

/// The `held` cleanup policy, without `delete` if the broker's `own` lacks that. `compact` stays, or the
/// broker would accept records without a key. Its cleaner waits
/// [instead](ConfigSources::is_compaction_imposed).
fn shared_policy(held: &str, own: &str) -> String {
    let own = list_items(own);
    let mut policies = list_items(held);
    policies.retain(|policy| *policy == "compact" || own.contains(policy));
    policies.join(",")
}

fn longest_value(key: &Key, participants: &[Proposal]) -> Option<String> {
    participants.iter().filter_map(|broker| broker.value(key)).max_by_key(|value| size(value))
}

fn unanimous_value(key: &Key, participants: &[Proposal]) -> Option<String> {
    let (first, others) = participants.split_first()?;
    let value = first.value(key)?;
    others.iter().all(|other| other.value(key).as_ref() == Some(&value)).then_some(value)
}

/// The shortest retention of a running majority, if that is longer than the one `held`. The stopped brokers
/// don't count, so a dead one can't make the others delete what they would all keep.
fn raised_retention(key: &Key, held: &str, participants: &[Proposal]) -> Option<String> {
    if !is_retention(key) || !is_majority_running(participants) {
        return None;
    }

    let running = participants.iter().filter(|broker| broker.is_running);
    let values: Vec<String> = running.map(|broker| broker.value(key)).collect::<Option<_>>()?;
    let shortest = values.into_iter().min_by_key(|value| size(value))?;
    (size(held) < size(&shortest)).then_some(shortest)
}

/// A value for all brokers that settles a difference among their `values`. It is one that deletes no more
/// than any other, if there is one. Among equals it is the one in effect, so that nothing changes, or else
/// the greatest. No dynamic config can stand for [`UNSET`].
pub fn settlement<'a>(
    key: &Key,
    agreed: Option<&'a str>,
    values: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let candidates: Vec<&str> = values.chain(agreed).filter(|value| *value != UNSET).collect();
    let deletes_least = |value: &str| !candidates.iter().any(|other| deletes_more(key, other, value));
    candidates.iter().copied().max_by_key(|value| (deletes_least(value), Some(*value) == agreed, size(value)))
}

#[cfg(test)]
mod tests;
