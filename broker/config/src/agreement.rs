//! Decides on which topic defaults the brokers agree, so that a topic has one config in the whole cluster.
//! Pure.
//!
//! Each default is settled by itself, under the name of its topic config and in a form that is equal for all
//! spellings of a value. The registry keeps the values on which all brokers last agreed.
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
use crate::{ConfigSources, Configs, Key, Source, Synonym, TOPIC_KEYS};

/// The value of a default that no broker config sets, where that is not the same as setting its built-in
/// value.
pub const UNSET: &str = "unset";

/// The topic configs whose default a broker config gives. A local retention stays each broker's own: it
/// deletes no record, and `--tier` implies one that a broker without the tier lacks.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    let is_local = |key: &Key| [local_retention_bytes.name, local_retention_ms.name].contains(&key.name);
    TOPIC_KEYS.iter().filter(move |key| !key.synonyms.is_empty() && !is_local(key))
}

/// The topic defaults of a broker with these `startup` configs, which it publishes when it registers.
/// Built-in values are included, because another version may have others. No other config is, and so no
/// secret.
pub fn published(startup: &Configs) -> Configs {
    let sources = ConfigSources { startup: startup.clone(), ..ConfigSources::default() };
    let own = |key: &'static Key| {
        let value = match sources.first_set(key.synonyms) {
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
    [retention_bytes.name, retention_ms.name].contains(&key.name)
}

/// A value as a number, by which no limit is the greatest.
fn size(value: &str) -> Option<i64> {
    if value == "-1" { Some(i64::MAX) } else { value.parse().ok() }
}

/// Whether a topic can lose records under the value `to` that it keeps under `from`. A change between
/// `compact` and `delete` does so in both directions.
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

/// The value that `synonym` gives the topic config `key`, in the form that agreements have.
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

/// The agreed value of a topic default, unless there is none that this version can read.
pub(crate) fn agreed_value(agreed: &Configs, key: &Key) -> Option<String> {
    if key.synonyms.is_empty() {
        return None;
    }

    let value = agreed.get(key.name)?;
    if value == UNSET && differs_when_unset(key) { Some(value.clone()) } else { key.read_stored(value) }
}

/// The topic defaults that one broker would apply by itself.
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

    /// The broker's default for a topic config; `None` if it is unknown.
    pub fn value(&self, key: &Key) -> Option<String> {
        match self.dynamic.first_set(key.synonyms) {
            Some(synonym) => Some(comparable(key, &synonym)),
            None => self.published.get(key.name).cloned(),
        }
    }

    /// The dynamic configs of this broker alone that give it a default for a topic config.
    pub fn overrides(&self, key: &Key) -> Vec<&'static str> {
        let names = key.synonyms.iter().map(|synonym| synonym.name);
        names.filter(|name| self.dynamic.broker.contains_key(*name)).collect()
    }

    fn publishes(&self, name: &str) -> bool {
        self.published.contains_key(name)
    }
}

/// The defaults that an operator has just changed, by the names of their topic configs.
pub type Changed = BTreeSet<&'static str>;

/// The defaults that a request sets or resets, which applies `change` to the dynamic configs `stored`. One
/// that it sets to the stored value counts too: that value may not be in effect.
pub fn changed_by_request(stored: &Configs, change: impl Fn(Configs) -> Option<Configs>) -> Changed {
    let Some(after) = change(stored.clone()) else { return Changed::new() };

    let mut without_defaults = stored.clone();
    for synonym in keys().flat_map(|key| key.synonyms) {
        without_defaults.remove(synonym.name);
    }
    let set = change(without_defaults).unwrap_or_default();

    let is_named = |name: &str| set.contains_key(name) || stored.get(name) != after.get(name);
    let changed = keys().filter(|key| key.synonyms.iter().any(|synonym| is_named(synonym.name)));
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
            None if participants.iter().all(|broker| broker.publishes(key.name)) => unanimous,
            None => None,
            Some(held) => unanimous
                .filter(|value| changed.contains(key.name) || !deletes_more(key, held, value))
                .or_else(|| raised_retention(key, held, participants)),
        };
        agreed.extend(new.map(|value| (key.name.to_owned(), value)));
    }
    agreed
}

fn unanimous_value(key: &Key, participants: &[Proposal]) -> Option<String> {
    let (first, others) = participants.split_first()?;
    let value = first.value(key)?;
    others.iter().all(|other| other.value(key).as_ref() == Some(&value)).then_some(value)
}

/// The shortest retention of the participants, if that is longer than the one `held`. A minority that is
/// stopped doesn't count, so a dead broker can't make the others delete what they would all keep.
fn raised_retention(key: &Key, held: &str, participants: &[Proposal]) -> Option<String> {
    if !is_retention(key) {
        return None;
    }

    let running = participants.iter().filter(|broker| broker.is_running).count();
    let is_majority_running = 2 * running > participants.len();
    let counted = participants.iter().filter(|broker| broker.is_running || !is_majority_running);

    let values: Vec<String> = counted.map(|broker| broker.value(key)).collect::<Option<_>>()?;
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
mod tests {
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;
    use crate::{BrokerConfig, TopicConfig};

    const SETTINGS: &[(&str, &str)] = &[
        ("log.retention.hours", "-1"),
        ("log.retention.minutes", "10080"),
        ("log.retention.ms", "1000"),
        ("log.retention.bytes", "-7"),
        ("log.cleanup.policy", "delete,compact"),
        ("log.flush.interval.ms", "20"),
        ("log.flush.interval.messages", "1"),
        ("min.insync.replicas", "2"),
        ("unclean.leader.election.enable", "true"),
    ];

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn started_with(pairs: &[(&str, &str)]) -> Proposal {
        Proposal::new(published(&configs(pairs)), Configs::new(), Configs::new())
    }

    fn silent(cluster_default: &[(&str, &str)]) -> Proposal {
        Proposal::new(Configs::new(), Configs::new(), configs(cluster_default))
    }

    fn proposal(sources: &ConfigSources) -> Proposal {
        Proposal::new(published(&sources.startup), sources.broker.clone(), sources.cluster_default.clone())
    }

    fn topic_under(agreed: &Configs, sources: &ConfigSources, overrides: &Configs) -> TopicConfig {
        let sources = ConfigSources { agreed: agreed.clone(), ..sources.clone() };
        TopicConfig::new(overrides, &BrokerConfig::new(sources))
    }

    fn some_configs(most: usize) -> impl Strategy<Value = Configs> {
        subsequence(SETTINGS.to_vec(), 0..=most).prop_map(|pairs| configs(&pairs))
    }

    fn cluster() -> impl Strategy<Value = Vec<ConfigSources>> {
        let brokers = proptest::collection::vec((some_configs(4), some_configs(1)), 1..4);
        (brokers, some_configs(2)).prop_map(|(brokers, cluster_default)| {
            let sources = |(startup, broker): (Configs, Configs)| ConfigSources {
                startup,
                broker,
                cluster_default: cluster_default.clone(),
                agreed: Configs::new(),
            };
            brokers.into_iter().map(sources).collect::<Vec<_>>()
        })
    }

    #[test]
    fn spellings_agree_and_one_difference_blocks_no_other_default() {
        let brokers = [
            started_with(&[("log.retention.hours", "-1"), ("log.cleanup.policy", "delete,compact")]),
            started_with(&[
                ("log.retention.ms", "-5"),
                ("log.cleanup.policy", "compact,delete"),
                ("log.roll.hours", "168"),
                ("message.max.bytes", "5"),
                ("ssl.key.password", "hunter2"),
            ]),
        ];
        let agreed = next(&Configs::new(), &brokers);
        assert_eq!(agreed["retention.ms"], "-1");
        assert!(!agreed.contains_key("max.message.bytes"));
        assert_eq!(agreed.len(), keys().count() - 1);
        assert!(!format!("{brokers:?}").contains("hunter2"));
    }

    #[test]
    fn a_broker_that_publishes_nothing_blocks_an_agreement_and_a_rollback_of_all_ends_it() {
        let forever = [("log.retention.ms", "-1")];
        assert!(next(&Configs::new(), &[started_with(&[]), silent(&[])]).is_empty());

        let last = published(&Configs::new());
        assert_eq!(next(&last, &[started_with(&forever), silent(&[])]), last);
        assert!(next(&last, &[silent(&[]), silent(&[])]).is_empty());
        assert_eq!(next(&last, &[]), last);

        let upgraded = Proposal::new(last.clone(), Configs::new(), configs(&forever));
        assert_eq!(next(&last, &[upgraded, silent(&forever)])["retention.ms"], "-1");
    }

    #[test]
    fn what_a_later_version_has_agreed_on_is_kept_and_ignored() {
        let later = configs(&[("retention.epochs", "3"), ("cleanup.policy", "shred")]);
        let brokers = [Proposal::new(later.clone(), Configs::new(), Configs::new()), started_with(&[])];
        assert_eq!(next(&later, &brokers), later);
        assert_eq!(topic_under(&later, &ConfigSources::default(), &Configs::new()), TopicConfig::default());
    }

    #[test]
    fn a_retention_that_is_shorter_than_that_of_every_broker_does_not_hold() {
        let last = configs(&[("retention.ms", "5")]);
        let brokers = ["-1", "70"].map(|value| started_with(&[("log.retention.ms", value)]));
        assert_eq!(next(&last, &brokers)["retention.ms"], "70");
    }

    #[test]
    fn a_retention_rises_to_that_of_the_running_brokers_if_they_are_a_majority() {
        let last = configs(&[("retention.ms", "5")]);
        let with = |value: &str| started_with(&[("log.retention.ms", value)]);

        assert_eq!(next(&last, &[with("5").stopped(), with("70"), with("-1")])["retention.ms"], "70");
        assert_eq!(next(&last, &[with("5").stopped(), with("70")])["retention.ms"], "5");
        assert_eq!(next(&last, &[with("5"), with("70"), with("-1")])["retention.ms"], "5");
    }

    #[test]
    fn only_an_operators_change_of_that_default_makes_it_delete_more() {
        for (name, setting, held, proposed) in [
            ("retention.ms", "log.retention.ms", "-1", "5"),
            ("retention.bytes", "log.retention.bytes", "70", "5"),
            ("cleanup.policy", "log.cleanup.policy", "compact", "delete"),
            ("cleanup.policy", "log.cleanup.policy", "delete", "compact"),
            ("cleanup.policy", "log.cleanup.policy", "compact", "compact,delete"),
            ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms", "70", "5"),
            ("unclean.leader.election.enable", "unclean.leader.election.enable", "false", "true"),
        ] {
            let last = published(&configs(&[(setting, held)]));
            let agreeing = started_with(&[(setting, proposed)]);
            let changed = agreeing.changed_since(&last);
            assert_eq!(changed, Changed::from([name]));

            let all = [agreeing.clone(), agreeing.clone()];
            assert_eq!(next(&last, &all), last);
            assert_eq!(next_after(&last, &all, &Changed::from(["segment.ms"])), last);
            assert_eq!(next_after(&last, &all, &changed)[name], proposed);

            let with_dissenter = [agreeing, started_with(&[(setting, held)]).stopped()];
            assert_eq!(next_after(&last, &with_dissenter, &changed), last);
        }
    }

    #[test]
    fn a_request_changes_the_defaults_that_it_sets_or_resets() {
        let stored = configs(&[("log.retention.ms", "5"), ("log.retention.bytes", "5")]);
        let changed_by = |name: &str, value: Option<&str>| {
            Vec::from_iter(changed_by_request(&stored, |mut configs| {
                configs.remove(name);
                configs.extend(value.map(|value| (name.to_owned(), value.to_owned())));
                Some(configs)
            }))
        };

        assert_eq!(changed_by("log.retention.ms", Some("5")), ["retention.ms"]);
        assert_eq!(changed_by("log.retention.bytes", None), ["retention.bytes"]);
        assert!(changed_by("log.cleanup.policy", None).is_empty());
        assert!(changed_by("max.connections", Some("5")).is_empty());
    }

    #[test]
    fn a_settlement_deletes_least_or_else_keeps_what_is_in_effect() {
        assert_eq!(settlement(retention_ms, Some("5"), ["5", "-1"].into_iter()), Some("-1"));
        assert_eq!(settlement(retention_ms, Some("70"), ["5"].into_iter()), Some("70"));
        assert_eq!(settlement(retention_ms, None, ["5", "-1", "70"].into_iter()), Some("-1"));
        assert_eq!(settlement(cleanup_policy, Some("compact"), ["delete"].into_iter()), Some("compact"));
        assert_eq!(settlement(min_insync_replicas, Some("1"), ["1", "2"].into_iter()), Some("1"));
        assert_eq!(settlement(min_insync_replicas, Some(UNSET), ["2", UNSET].into_iter()), Some("2"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn all_brokers_apply_and_report_one_config_which_changes_only_unanimously(
            founder in some_configs(4),
            history in proptest::collection::vec(cluster(), 1..4),
            has_own_flush_ms in any::<bool>(),
        ) {
            let overrides = if has_own_flush_ms { configs(&[("flush.ms", "5")]) } else { Configs::new() };
            let mut last = published(&founder);
            for brokers in history {
                let proposals = Vec::from_iter(brokers.iter().map(proposal));
                let agreed = next(&last, &proposals);
                prop_assert_eq!(&next(&agreed, &proposals), &agreed);
                for key in keys().filter(|key| agreed[key.name] != last[key.name]) {
                    let is_unanimous = proposals.iter().all(|one| one.value(key).as_ref() == agreed.get(key.name));
                    let keeps_more = is_retention(key) && size(&agreed[key.name]) > size(&last[key.name]);
                    prop_assert!(is_unanimous || keeps_more);
                    prop_assert!(!deletes_more(key, &last[key.name], &agreed[key.name]));
                }

                let topic = topic_under(&agreed, &brokers[0], &overrides);
                if let [lone] = &brokers[..] {
                    let changed = next_after(&last, &proposals, &keys().map(|key| key.name).collect());
                    prop_assert_eq!(topic_under(&changed, lone, &overrides), topic_under(&Configs::new(), lone, &overrides));
                }
                for sources in &brokers {
                    prop_assert_eq!(&topic_under(&agreed, sources, &overrides), &topic);

                    let sources = ConfigSources { agreed: agreed.clone(), ..sources.clone() };
                    let reported = sources.topic_synonyms(&overrides, retention_ms)[0].converted();
                    prop_assert_eq!(reported, topic.retention_ms.unwrap_or(-1).to_string());
                }
                last = agreed;
            }
        }
    }
}
