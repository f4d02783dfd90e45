//! Streams groups (KIP-1071): the broker sizes an application's internal topics and assigns its tasks. Pure.
//!
//! | file | job |
//! |---|---|
//! | `topology` | a valid topology, its stored form, and the sizes that follow from its sources |
//! | `layout` | its partition and task counts, given the cluster's topics |
//! | `assignor` | the target assignment: even and sticky, with standbys |
//! | `event`, `record` | the types that any group's events and records may hold |
//! | `member` | one member and its reconciliation |
//! | `state` | the group: epochs, members, who holds each task, its records |
//! | `heartbeat` | StreamsGroupHeartbeat |
//! | `describe` | the group's description, and the endpoints for interactive queries |

mod assignor;
mod describe;
pub(super) mod event;
mod heartbeat;
mod layout;
mod member;
pub(super) mod record;
mod state;
mod topology;

pub use event::{StreamsHeartbeat, StreamsReply};
pub use heartbeat::MISSING_INTERNAL_TOPICS;
pub use record::StreamsPart;
pub use state::StreamsGroupState;
pub use topology::{Topology, topics_in};

/// The group type and protocol type that ListGroups reports.
pub const STREAMS: &str = "streams";
