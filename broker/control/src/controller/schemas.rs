//! Protects the topic `_schemas` while the schema registry writes it: a lost record would let a schema id be
//! assigned twice. Pure.

use loggos_config::Configs;
use loggos_config::keys::topic::loggos_schemas_writable as WRITABLE;
use loggos_config::layers::PINNED_FOR_SCHEMAS as PINNED;
use loggos_protocol::ids::TopicName;
use loggos_protocol::internal::SCHEMAS_TOPIC as TOPIC;
use loggos_protocol::kafka::ErrorCode;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemasError {
    #[error("loggos.schemas.writable is only for the topic _schemas, with one partition.")]
    OtherTopic,
    #[error("The schema registry needs {0}={1} on _schemas; set loggos.schemas.writable=false first.")]
    Pinned(&'static str, &'static str),
    #[error(
        "The topic _schemas holds the schema registry's schemas; set loggos.schemas.writable=false first."
    )]
    Protected,
}

impl SchemasError {
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Protected => ErrorCode::POLICY_VIOLATION,
            _ => ErrorCode::INVALID_CONFIG,
        }
    }
}

pub fn is_writable(configs: &Configs) -> bool {
    WRITABLE.is_enabled(configs)
}

/// Fails if these topic configs have `loggos.schemas.writable=true`, which marks the schema registry's topic
/// `_schemas`. Guards the deletion of a topic, and the addition of partitions. DeleteRecords and retention
/// need no guard, since neither applies to a compacted topic.
pub fn check_unprotected(configs: &Configs) -> Result<(), SchemasError> {
    if is_writable(configs) { Err(SchemasError::Protected) } else { Ok(()) }
}

/// Checks a change of a topic's configs from `before` to `after`. When `loggos.schemas.writable` is turned on
/// for `_schemas`, adds the configs that the schema registry needs, such as compaction. While it stays on,
/// rejects changes to those configs.
pub fn pin(
    topic: &TopicName,
    partitions: usize,
    before: &Configs,
    after: &mut Configs,
) -> Result<(), SchemasError> {
    match (is_writable(before), is_writable(after)) {
        (false, true) if topic.as_str() != TOPIC || partitions != 1 => return Err(SchemasError::OtherTopic),
        (false, true) => after.extend(PINNED.map(|(name, value)| (name.to_owned(), value.to_owned()))),
        (true, true) => {
            let changed = PINNED.into_iter().find(|(name, _)| after.get(*name) != before.get(*name));
            if let Some((name, value)) = changed {
                return Err(SchemasError::Pinned(name, value));
            }
        }
        // Refuse to turn `loggos.schemas.writable` off by omitting it: it must be set to false explicitly.
        // AlterConfigs drops every config that it doesn't name, so an omission is probably a mistake.
        (true, false) if !after.contains_key(WRITABLE.name) => return Err(SchemasError::Protected),
        (_, false) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_false_ends_the_protection() {
        let with = |configs: &Configs, name: &str, value: &str| {
            configs.clone().into_iter().chain([(name.to_owned(), value.to_owned())]).collect::<Configs>()
        };
        let topic = TopicName::from(TOPIC);
        let none = Configs::new();
        let mut writable = with(&with(&none, "cleanup.policy", "delete"), WRITABLE.name, "true");
        assert_eq!(pin(&"orders".into(), 1, &none, &mut writable), Err(SchemasError::OtherTopic));
        assert_eq!(pin(&topic, 2, &none, &mut writable), Err(SchemasError::OtherTopic));
        assert_eq!(pin(&topic, 1, &none, &mut writable), Ok(()));
        assert_eq!(writable["cleanup.policy"], "compact");
        let change = |mut after: Configs| pin(&topic, 1, &writable, &mut after);
        for (name, value) in PINNED {
            assert_eq!(change(with(&writable, name, "other")), Err(SchemasError::Pinned(name, value)));
        }
        assert_eq!(change(with(&none, "retention.ms", "1")), Err(SchemasError::Protected));
        assert_eq!(change(with(&writable, "segment.ms", "1")), Ok(()));
        assert_eq!(change(with(&none, WRITABLE.name, "false")), Ok(()));
    }
}
