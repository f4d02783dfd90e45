//! A schema registry with Confluent's API, stored in the topic `_schemas`. Every broker can write it: an
//! append names its offset, so it succeeds only if the writer has read all that came before.
//!
//! | module | job |
//! |---|---|
//! | `model`, `subject`, `error` | schemas, versions and configs; contexts; Confluent's error codes |
//! | `record`, `state` | the topic's records, and what they add up to |
//! | `register`, `change` | lookups and compatibility; the records that a request appends |
//! | `contract` | the version that a schema's metadata names |
//! | `inheritance` | where an adopted level may differ from Confluent's |
//! | `rights` | which ACLs a subject has |
//! | `topic`, `store`, `cache` | reading and appending; the loaded state and its parsed schemas |
//! | `api`, `tagged`, `remote` | the routes; those that tools reach over Kafka's port; a client over HTTP |
//! | `choice`, `source`, `resolver`, `line` | which schema a record's id means; fetching it; caching it; decoded JSON |

mod api;
mod cache;
mod change;
mod choice;
mod contract;
mod error;
mod inheritance;
mod line;
mod model;
mod record;
mod register;
mod remote;
mod resolver;
mod rights;
mod source;
mod state;
mod store;
pub mod subject;
pub mod tagged;
#[cfg(test)]
mod tests;
mod topic;

pub use api::{PATHS, routes};
pub use error::Error;
pub use model::{CONFIG_KEYS, Level, Mode, NewSchema, Reference, Stored, Version};
pub use remote::{Remote, RemoteError, Url, parse_response, path_segment};
pub use resolver::{DecodeOptions, Part, Resolver, SourceOptions};
pub use source::{DecodeError, Resolved};

pub use rights::{Access, Permission, Rights, Unrestricted};
pub use store::{Inventory, Store};
pub use topic::{TOPIC, WRITABLE};
