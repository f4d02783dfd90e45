//! Consumers in groups. Brokers run the groups of [`GroupConsumer`] and [`Membership`] (KIP-848); the members
//! of a [`ConsumerConnector`]'s group run it themselves (the 2011 API).
//!
//! | file | job |
//! |---|---|
//! | `group` | members of broker-run groups, on one heartbeat task |
//! | `share` | members of share groups |
//! | `streams` | members of member-run groups |
//! | `prefetch` | positions, and bounded queues of records that were fetched ahead |
//! | `fetcher` | fetch requests to partition leaders, also for [`Reader`](crate::Reader) |
//! | `mailbox` | commands to a member's task |
//! | `received`, `error` | the records and errors that consumers return |

mod error;
pub(crate) mod fetcher;
mod group;
mod mailbox;
mod prefetch;
mod received;
mod share;
#[cfg(feature = "registry")]
mod streams;

pub use error::ConsumerError;
pub use group::{GroupConsumer, GroupOffsets, Membership, Revocation, Subscription, TransactionalConsumer};
pub use prefetch::Offsets;
pub use received::Received;
pub use share::{AcquireMode, Acquired, Confirmation, ShareConfig, ShareConsumer};
#[cfg(feature = "registry")]
pub use streams::{ConsumerConnector, MessageStream, Messages};
