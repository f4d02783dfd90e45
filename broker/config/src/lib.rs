//! Kafka's topic, group, broker and listener configs, each declared once and read as a typed field. Pure.
//!
//! | module | responsibility |
//! |---|---|
//! | [`keys`] | the declarations, which yield [`TopicConfig`], [`GroupConfig`], [`BrokerConfig`] and so on |
//! | `key` | one config's definition |
//! | [`value`] | validates text, with Kafka's rules and messages |
//! | `typed`, `throttled`, `offset_reset` | convert valid text to a field's type |
//! | `sources` | precedence: topic, broker, cluster default, startup, built-in default |
//! | [`agreement`] | the topic defaults and the limits on which all brokers agree, which replace a broker's own |
//! | [`layers`] | a topic's overrides, and the configs that Loggos adds below them |
//! | `resolve` | builds the typed configs from the sources |
//! | `group` | a group's overrides, within the broker's bounds |
//! | [`offset_usage`] | estimates the memory that committed offsets take |
//! | [`offsets_limit`] | each broker's share of the limit of offsets, whose default follows the coordinator's memory |
//! | [`scope`] | overrides for one listener |
//! | [`change`] | set, delete, append and subtract |
//! | [`features`] | the features that a broker names in its registration |
//! | [`planted`] | deliberate bugs for the simulations, which a debug build takes from its environment |

pub mod agreement;
pub mod change;
pub mod features;
mod group;
mod key;
pub mod keys;
pub mod layers;
mod offset_reset;
pub mod offset_usage;
pub mod offsets_limit;
pub mod planted;
mod resolve;
pub mod scope;
mod sources;
mod throttled;
mod typed;
pub mod value;

use std::collections::BTreeMap;

pub use change::ChangeError;
pub use key::{Key, UpdateMode};
pub use keys::broker::{
    AuditLevel, BalanceMode, BrokerConfig, Journal, MigrationPolicy, STANDARD_AUTHORIZER,
};
pub use keys::group::{AcquireMode, DeliveryOrder, GroupConfig, IsolationLevel};
pub use keys::listener::{ClientAuth, ListenerConfig};
pub use keys::topic::{
    AppendOffsets, CleanupPolicy, CompressionType, Expose, SchemaValidation, SubjectNameStrategy,
    TimestampType, TopicConfig,
};
pub use keys::{
    BROKER_KEYS, GROUP_KEYS, IGNORED_KEYS, LISTENER, LISTENER_KEYS, OPTION_KEYS, TOPIC_KEYS, broker_key,
    group_key, is_sensitive, topic_key,
};
pub use offset_reset::OffsetReset;
pub use resolve::StartupConfigError;
pub use sources::{ConfigSources, Source, Synonym};
pub use throttled::ThrottledReplicas;
pub use typed::ConfigValue;
pub use value::Kind;

/// Config values by name, as text.
pub type Configs = BTreeMap<String, String>;
