//! A schema registry with Confluent's API, stored in the topic `_schemas`. Every broker can write it: an
//! append names its offset, so it succeeds only if the writer has read all that came before.
//!
//! | module | job |
//! |---|---|
//! | `model`, `subject`, `error` | schemas, versions and configs; contexts; Confluent's error codes |
//! | `record`, `state` | the topic's records, and what they add up to |
//! | `register`, `change` | lookups and compatibility; the records that a request appends |
//! | `rights` | which ACLs a subject has |
//! | `topic`, `store`, `cache` | reading and appending; the loaded state and its parsed schemas |
//! | `api` | the routes |
//! | `remote`, `resolver`, `line` | a client of such routes; the schemas of records, for tools; decoded JSON lines |

mod api;
mod cache;
mod change;
mod error;
mod line;
mod model;
mod record;
mod register;
mod remote;
mod resolver;
mod rights;
mod state;
mod store;
pub mod subject;
#[cfg(test)]
mod tests;
mod topic;

pub use api::{PATHS, routes};
pub use error::Error;
pub use model::{Level, NewSchema, Reference, Stored, Version};
pub use remote::{Remote, RemoteError, Url, parse_response, path_segment};
pub use resolver::{DecodeError, DecodeOptions, Decoded, Framed, Part, Resolved, Resolver, SourceOptions};
pub use rights::{Access, Permission, Rights, Unrestricted};
pub use store::{Inventory, Store};
pub use topic::{TOPIC, WRITABLE};
