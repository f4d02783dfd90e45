//! A group's overrides, within the bounds that the broker sets.

use crate::keys::group::{self, LIMITS};
use crate::{BrokerConfig, ChangeError, Configs, GroupConfig, Key};

impl GroupConfig {
    /// Applies a group's overrides to the broker's defaults. Bounds that were narrowed later still hold.
    pub fn new(overrides: &Configs, broker: &BrokerConfig) -> Self {
        Self::clone(&broker.group_defaults).overridden(&|key| {
            let value = key.read_stored(overrides.get(key.name)?)?;
            Some(exceeded_bound(key, &value, broker).map_or(value, |(bound, _)| bound.to_string()))
        })
    }

    /// Checks the rules that a single value's kind does not express. A value that was set `before` may be out
    /// of bounds, so that it doesn't prevent other changes.
    ///
    /// # Errors
    /// `OutOfBounds`.
    pub fn check(before: &Configs, after: &Configs, broker: &BrokerConfig) -> Result<(), ChangeError> {
        let is_changed = |key: &Key| before.get(key.name) != after.get(key.name);
        for key in LIMITS.iter().map(|limits| limits.key).filter(|key| is_changed(key)) {
            if let Some((_, error)) = after.get(key.name).and_then(|value| exceeded_bound(key, value, broker))
            {
                return Err(error);
            }
        }

        let config = Self::new(after, broker);
        for (session, heartbeat, is_longer) in [
            (
                group::consumer_session_timeout,
                group::consumer_heartbeat_interval,
                config.consumer_session_timeout > config.consumer_heartbeat_interval,
            ),
            (
                group::share_session_timeout,
                group::share_heartbeat_interval,
                config.share_session_timeout > config.share_heartbeat_interval,
            ),
            (
                group::streams_session_timeout,
                group::streams_heartbeat_interval,
                config.streams_session_timeout > config.streams_heartbeat_interval,
            ),
        ] {
            if !is_longer && (is_changed(session) || is_changed(heartbeat)) {
                let name = session.name;
                let other = heartbeat.name;
                return Err(ChangeError::OutOfBounds { name, relation: "greater than", other });
            }
        }
        Ok(())
    }
}

/// The broker's bound that a group's value is beyond, if any.
fn exceeded_bound(key: &Key, value: &str, broker: &BrokerConfig) -> Option<(i64, ChangeError)> {
    let limits = LIMITS.iter().find(|limits| limits.key.name == key.name)?;
    let value: i64 = value.parse().ok()?;

    let beyond = |bound: &'static Key, relation, is_beyond: fn(&i64, &i64) -> bool| {
        let limit: i64 = broker.sources.in_effect(bound).as_deref().or(bound.default)?.parse().ok()?;
        let error = ChangeError::OutOfBounds { name: key.name, relation, other: bound.name };
        is_beyond(&value, &limit).then_some((limit, error))
    };

    let below = limits.min.as_ref().and_then(|min| beyond(min, "greater than or equal to", i64::lt));
    below.or_else(|| beyond(&limits.max, "less than or equal to", i64::gt))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const LOCK: &str = "share.record.lock.duration.ms";

    fn configs(pairs: &[(&str, &str)]) -> Configs {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn an_override_stays_within_the_brokers_bounds_and_the_brokers_default_need_not() {
        let lock = |broker: &[(&str, &str)], own: &[(&str, &str)]| {
            let broker = BrokerConfig::from_startup(configs(broker)).expect("valid");
            GroupConfig::new(&configs(own), &broker).share_record_lock_duration
        };
        let short = Duration::from_millis(100);
        assert_eq!(lock(&[], &[]), Duration::from_secs(30));
        assert_eq!(lock(&[("group.share.record.lock.duration.ms", "100")], &[]), short);
        assert_eq!(lock(&[], &[(LOCK, "100")]), Duration::from_secs(15));
        assert_eq!(lock(&[("group.share.min.record.lock.duration.ms", "1")], &[(LOCK, "100")]), short);
    }

    #[test]
    fn a_change_beyond_a_bound_names_it() {
        let broker = configs(&[("group.share.min.session.timeout.ms", "1")]);
        let broker = BrokerConfig::from_startup(broker).expect("valid");
        let error = |pair| {
            GroupConfig::check(&Configs::new(), &configs(&[pair]), &broker).expect_err("invalid").to_string()
        };
        assert_eq!(
            error((LOCK, "60001")),
            format!("{LOCK} must be less than or equal to group.share.max.record.lock.duration.ms")
        );
        assert_eq!(
            error(("share.session.timeout.ms", "5000")),
            "share.session.timeout.ms must be greater than share.heartbeat.interval.ms"
        );
        let old = configs(&[(LOCK, "100")]);
        assert_eq!(GroupConfig::check(&old, &old, &broker), Ok(()));
    }
}
