//! A topic's two layers of configs: its user's overrides, and below them the *implied* configs that Loggos
//! has added (decision 0073).
//!
//! Both are stored as one map of effective values, which brokers of every release obey. Loggos implies only a
//! few fixed values. Such a value is implied unless the entry [`EXPLICIT`] names its config.

use crate::Configs;
use crate::keys::topic as keys;

/// The stored entry that lists the overrides whose values Loggos could have implied. It is not a config.
pub const EXPLICIT: &str = "loggos.explicit.configs";

/// The values that Loggos adds to ordinary topics.
const IMPLIED: [(&str, &str); 3] = [
    (keys::loggos_replicas_grow.name, "true"),
    (keys::min_insync_replicas.name, "2"),
    (keys::remote_storage_enable.name, "true"),
];

/// The values that a topic has while the schema registry writes it, whatever its brokers' defaults.
pub const PINNED_FOR_SCHEMAS: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    // A broker that has been away from the topic for half as long loads it again.
    ("delete.retention.ms", "86400000"),
    ("loggos.append.offsets", "given"),
    ("loggos.expose", "flushed"),
    ("unclean.leader.election.enable", "false"),
];

/// Whether the config `name` has a value that Loggos could have added to this topic.
fn has_implied_value(stored: &Configs, name: &str) -> bool {
    let Some(value) = stored.get(name) else { return false };
    if name == keys::cleanup_policy.name {
        // MirrorMaker copies only overrides, and a copy of the schemas must be compacted too.
        return false;
    }

    let config = (name, value.as_str());
    IMPLIED.contains(&config)
        || (keys::loggos_schemas_writable.is_enabled(stored) && PINNED_FOR_SCHEMAS.contains(&config))
}

/// Whether the stored value of the config `name` is Loggos's and not the user's.
pub fn is_implied(stored: &Configs, name: &str) -> bool {
    let is_explicit = stored.get(EXPLICIT).is_some_and(|names| names.split(',').any(|one| one == name));
    !is_explicit && has_implied_value(stored, name)
}

/// The configs that the topic's user has set.
pub fn overrides(stored: &Configs) -> Configs {
    let mut overrides = stored.clone();
    overrides.retain(|name, _| name != EXPLICIT && !is_implied(stored, name));
    overrides
}

/// Records in `stored` which of its configs the user has set.
pub fn mark_overrides(stored: &mut Configs, is_override: impl Fn(&str) -> bool) {
    let names = stored.keys().map(String::as_str);
    let explicit = Vec::from_iter(names.filter(|name| is_override(name) && has_implied_value(stored, name)));
    let explicit = explicit.join(",");

    if explicit.is_empty() {
        stored.remove(EXPLICIT);
    } else {
        stored.insert(EXPLICIT.to_owned(), explicit);
    }
}

/// What to store when `overrides` replace all of a topic's overrides. Its implied configs stay below them.
pub fn with_overrides(stored: &Configs, overrides: &Configs) -> Configs {
    // Tiering stays on even if the user has turned it on: only an explicit `false` may delete records.
    let is_tiered = keys::remote_storage_enable.is_enabled(stored);
    let mut after = stored.clone();
    after.retain(|name, _| {
        is_implied(stored, name) || (is_tiered && name == keys::remote_storage_enable.name)
    });

    after.extend(overrides.clone());
    mark_overrides(&mut after, |name| overrides.contains_key(name));
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(words: &str) -> Configs {
        let pairs = words.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn overrides_read_back_as_they_were_set() {
        let sets = [
            "",
            "retention.ms=1",
            "min.insync.replicas=1",
            "min.insync.replicas=2 remote.storage.enable=true",
            "loggos.replicas.grow=true remote.storage.enable=false",
        ]
        .map(configs);
        for start in &sets {
            for first in &sets {
                for second in &sets {
                    let stored = with_overrides(&with_overrides(start, first), second);
                    assert_eq!(overrides(&stored), *second, "{start:?} {first:?}");
                    assert_eq!(with_overrides(&stored, second), stored);
                }
            }
        }
    }

    #[test]
    fn implied_configs_outlive_the_overrides() {
        let implied = "min.insync.replicas=2 remote.storage.enable=true loggos.replicas.grow=true";
        let stored = configs(&format!("{implied} retention.ms=1 loggos.append.offsets=given"));
        assert_eq!(with_overrides(&stored, &Configs::new()), configs(implied));
    }

    #[test]
    fn only_an_explicit_value_switches_tiering() {
        let on = configs("remote.storage.enable=true");
        let none = Configs::new();
        assert_eq!(with_overrides(&with_overrides(&none, &on), &none), on);

        let off = with_overrides(&on, &configs("remote.storage.enable=false"));
        assert_eq!(with_overrides(&off, &none), none);
    }

    #[test]
    fn the_schemas_topic_shows_its_compaction_as_an_override() {
        let mut stored = configs("loggos.schemas.writable=true");
        stored.extend(PINNED_FOR_SCHEMAS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(overrides(&stored), configs("loggos.schemas.writable=true cleanup.policy=compact"));
    }
}
