//! Tests of the agreement, on brokers that differ, stop and are upgraded.

use proptest::prelude::*;
use proptest::sample::subsequence;

use super::*;
use crate::keys::group::share_delivery_count_limit;
use crate::{BrokerConfig, GroupConfig, TopicConfig, broker_key};

const OFFSETS: &str = "offsets.retention.minutes";
const CLEANER: &str = "log.cleaner.enable";
const SETTINGS: &[(&str, &str)] = &[
    ("log.retention.hours", "-1"),
    ("log.retention.minutes", "10080"),
    ("log.retention.ms", "1000"),
    ("log.retention.bytes", "-7"),
    ("log.cleanup.policy", "delete,compact"),
    ("log.flush.interval.ms", "20"),
    ("log.flush.interval.messages", "1"),
    ("min.insync.replicas", "2"),
    ("offsets.retention.minutes", "525600"),
    ("producer.id.expiration.ms", "5"),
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
        (OFFSETS, OFFSETS, "70", "5"),
        (CLEANER, CLEANER, "false", "true"),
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
fn a_newcomer_applies_and_reports_the_founders_broker_configs() {
    let declared = || keys().filter(|key| key.is_agreed && key.name != CLEANER);
    let founder: Configs = declared().map(|key| (key.name.to_owned(), "20".to_owned())).collect();
    let brokers = [Proposal::new(published(&founder), Configs::new(), Configs::new()), started_with(&[])];
    let agreed = next(&published(&founder), &brokers);

    let newcomer = BrokerConfig::new(ConfigSources { agreed, ..ConfigSources::default() });
    assert_eq!(newcomer.offsets_retention_minutes, 20);
    assert_eq!(newcomer.loggos_group_offsets_max, 20);
    assert_eq!(newcomer.loggos_producer_states_max, 20);
    assert_eq!(newcomer.loggos_transaction_ids_max, 20);
    assert_eq!(newcomer.loggos_transaction_ids_min_idle.as_millis(), 20);
    assert_eq!((newcomer.loggos_tier_snapshots_hours, newcomer.loggos_tier_snapshots_newest), (20, 20));
    assert_eq!(TopicConfig::new(&Configs::new(), &newcomer).producer_id_expiration_ms, 20);

    let deliveries = |pairs| GroupConfig::new(&configs(pairs), &newcomer).share_delivery_count_limit;
    assert_eq!((deliveries(&[]), deliveries(&[("share.delivery.count.limit", "15")])), (20, 15));

    let sources = newcomer.sources();
    assert_eq!(sources.group_synonyms(&Configs::new(), share_delivery_count_limit)[0].value, "20");
    for key in declared() {
        assert_eq!(sources.broker_synonyms(broker_key(key.name).expect("known"))[0].value, "20");
    }
}

#[test]
fn a_newcomer_compacts_nothing_in_a_cluster_whose_cleaner_is_off() {
    let founder = started_with(&[(CLEANER, "false")]);
    for last in [founder.published().clone(), Configs::new()] {
        let agreed = next(&last, &[founder.clone(), started_with(&[])]);
        let newcomer = BrokerConfig::new(ConfigSources { agreed, ..ConfigSources::default() });
        assert!(!newcomer.log_cleaner_enable);
    }
}

#[test]
fn the_longest_value_holds_during_an_upgrade_and_becomes_the_first_agreement() {
    let upgraded = |minutes: &str| started_with(&[(OFFSETS, minutes)]);
    let mut last = published(&Configs::new());
    last.retain(|name, _| broker_key(name).is_none_or(|key| !key.is_agreed));
    let released = Proposal::new(last.clone(), Configs::new(), Configs::new());

    let half_done = [upgraded("5"), upgraded("70").stopped(), released];
    assert_eq!(next(&last, &half_done), last);
    assert_eq!(in_effect(&last, &half_done)[OFFSETS], "70");

    let minority = [upgraded("5").stopped(), upgraded("70").stopped(), upgraded("900")];
    assert!(!next(&last, &minority).contains_key(OFFSETS));

    let done = [upgraded("5"), upgraded("70"), upgraded("900")];
    assert_eq!(next(&last, &done)[OFFSETS], "900");
}

#[test]
fn without_a_majority_a_broker_keeps_what_its_own_configs_keep_and_nothing_is_recorded() {
    for (name, setting, held, own, applied) in [
        ("retention.ms", "log.retention.ms", "5", "-1", "-1"),
        ("retention.ms", "log.retention.ms", "70", "5", "70"),
        ("retention.bytes", "log.retention.bytes", "5", "70", "70"),
        ("delete.retention.ms", "log.cleaner.delete.retention.ms", "5", "70", "70"),
        ("cleanup.policy", "log.cleanup.policy", "delete", "compact", ""),
        ("cleanup.policy", "log.cleanup.policy", "compact,delete", "compact", "compact"),
        ("cleanup.policy", "log.cleanup.policy", "compact", "delete", "compact"),
        ("segment.ms", "log.roll.ms", "5", "70", "5"),
        (OFFSETS, OFFSETS, "5", "70", "70"),
        (CLEANER, CLEANER, "true", "false", "false"),
    ] {
        let last = published(&configs(&[(setting, held)]));
        let running = started_with(&[(setting, own)]);
        let stopped = started_with(&[(setting, held)]).stopped();
        let half = [running.clone(), running.clone(), stopped.clone(), stopped];
        assert!(!is_majority_running(&half));
        assert_eq!(next(&last, &half), last);

        let agreed = without_majority(&last, &running);
        assert_eq!(agreed[name], applied, "{setting}={own} under {held}");

        let sources = ConfigSources { startup: configs(&[(setting, own)]), agreed, ..Default::default() };
        assert_eq!(sources.is_compaction_imposed(), own == "delete");
        let topic = topic_under(&sources.agreed, &sources, &Configs::new());
        assert_eq!(topic.cleanup_policy.delete, name != "cleanup.policy");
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
    assert_eq!(changed_by(OFFSETS, Some("5")), [OFFSETS]);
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
