//! The group coordinator. A group's state is in the registry (the cluster's metadata in ZooKeeper), so that
//! any broker can take the group over.
//!
//! | file | job |
//! |---|---|
//! | `event`, `rejection` | events, actions, replies and refusals of the state machines |
//! | `machine` | `step` for a group of any type |
//! | `classic` | the machine of the classic protocol |
//! | `consumer`, `assignor` | the machine of the consumer protocol (KIP-848), and its assignors |
//! | `streams` | the machine of streams groups (KIP-1071) |
//! | `conversion` | online migration between classic and consumer groups |
//! | `share_membership` | the membership of share groups (KIP-932) |
//! | `member_table` | the members of consumer, share and streams groups |
//! | `pause` | how the machines follow a pause, and which groups can't be paused |
//! | `static_members` | who has an instance id in a consumer or streams group, and who may take it over |
//! | `delays` | the members that a group waits for, and why |
//! | `activity` | a group's recent rebalances and departures |
//! | `record`, `config` | a group's records in the registry; the configs of the machines |
//! | `usage_by_user` | how many offsets and share partitions each user's groups hold |
//! | `offsets` | committed offsets |
//! | `offsets_topic` | the offsets' copy in `__consumer_offsets` |
//! | `ownership` | the groups that this broker coordinates: claims, I/O, timers |
//! | `errors` | the error codes for failures of the registry |
//! | `member_run` | a member-run group, as Kafka's tools show it |

mod activity;
pub mod assignor;
pub mod classic;
pub mod config;
pub mod consumer;
mod conversion;
mod delays;
mod errors;
pub mod event;
pub mod machine;
mod member_run;
pub mod member_table;
mod offsets;
pub mod offsets_topic;
pub mod ownership;
mod pause;
pub mod record;
mod rejection;
pub mod share_membership;
mod static_members;
pub mod streams;
mod usage_by_user;

pub use loggos_registry::Place as TopicNamePartition;
pub use offsets::committed::{OffsetList, OffsetsByPartition};
pub use offsets::connection::{ClientConnection, CommittingClient};
pub use offsets::guards::{CommitGuard, CommitGuards};
pub(crate) use ownership::pending_offsets::PendingCommit;
pub use usage_by_user::GroupCreator;
