//! Consumers in groups. Brokers run the groups of [`GroupConsumer`] and [`Membership`] (KIP-848); the members
//! of a [`ConsumerConnector`]'s group run it themselves (the 2011 API).
//!
//! | file | job |
//! |---|---|
//! | `group` | members of broker-run groups, on one heartbeat task |
//! | `share` | members of share groups |
//! | `streams` | members of member-run groups |
//! | `prefetch` | cursors, fetching and delivery, also for [`Reader`](crate::Reader) |
//! | `planted` | bugs that the simulation must find |
//! | `mailbox` | commands to a member's task |
//! | `closing` | the deadline of `close` |
//! | `received`, `error`, `metrics` | the records, errors and counters that consumers return |

pub(crate) mod closing;
mod error;
mod group;
mod mailbox;
mod metrics;
pub(crate) mod planted;
pub(crate) mod prefetch;
mod received;
mod share;
#[cfg(feature = "registry")]
mod streams;

pub use error::ConsumerError;
pub use group::{
    GroupConsumer, GroupHandle, GroupOffsets, Membership, Revocation, Subscription, TransactionalConsumer,
};
pub use metrics::ConsumerMetrics;
pub use prefetch::Offsets;
pub use received::Received;
pub use share::{AcquireMode, Acquired, Confirmation, ShareConfig, ShareConsumer};
#[cfg(feature = "registry")]
pub use streams::{ConsumerConnector, MessageStream, Messages};
