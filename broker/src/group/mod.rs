//! Consumer groups that the broker runs for Kafka's clients. A group's state stands in the registry, so that any broker can
//! take it over.
//!
//! | file | job |
//! |---|---|
//! | `event` | events, actions and replies of both machines |
//! | `machine` | `step` for a group of either protocol |
//! | `classic` | the machine of the classic protocol |
//! | `consumer`, `assignor` | the machine of the consumer protocol (KIP-848), and its assignors |
//! | `conversion` | online migration between the two |
//! | `delays` | the members that a group waits for, and why |
//! | `activity` | its recent rebalances and departures |
//! | `record`, `setting` | a group's values in the registry; the broker's configs as the machines take them |
//! | `offsets` | committed offsets |
//! | `ownership` | the groups that this broker runs: claims, I/O, timers |
//! | `member_run` | a group that its members run, as tools show it |

mod activity;
pub mod assignor;
pub mod classic;
pub mod consumer;
mod conversion;
mod delays;
pub mod event;
pub mod machine;
mod member_run;
mod offsets;
pub mod ownership;
pub mod record;
pub mod setting;

pub use offsets::committed::Offsets;
pub use offsets::guards::{CommitGuard, CommitGuards};
pub use offsets::presence::Presence;
pub(crate) use offsets::transactional::PendingCommit;
