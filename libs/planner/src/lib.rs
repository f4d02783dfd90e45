//! Decides where replicas belong. Pure.
//!
//! A round copies the cluster into a draft, in which every reassignment in progress counts as completed.
//! The stages then change the draft in the order of [`Reason`], and the changes are the round's moves.
//!
//! | Module | Job |
//! |---|---|
//! | `cluster`, `plan` | The input and the output |
//! | `rounds` | Runs the stages, and decides when they wait |
//! | `draft`, `traffic` | The replica lists as planned so far, each broker's load, and the copies in flight |
//! | `safety` | The rule that every copy must pass |
//! | `space`, `limits` | Whether a copy fits on a disk, and whether it may begin now |
//! | `successor` | Chooses the broker for one more replica |
//! | `repair`, `full_disks`, `racks`, `even` | The stages |
//! | `obstacles` | Collects and explains what can't move |
//! | `capacity` | Whether the disks could absorb a broker's loss |
//! | `commands` | The plans of `topic reassign`, `broker drain` and `broker retire` |
//! | `place` | The replicas of new partitions |
//! | [`messages`] | What clients and the balancer exchange |

mod capacity;
mod cluster;
mod commands;
mod draft;
mod even;
mod full_disks;
mod limits;
pub mod messages;
mod obstacles;
mod place;
mod plan;
mod racks;
mod repair;
mod rounds;
mod safety;
mod space;
mod successor;
#[cfg(test)]
mod tests;
mod traffic;

pub use capacity::unabsorbed_brokers;
pub use cluster::{Broker, BrokerState, Cluster, Disk, Partition, Presence, Replicas, RoomPerDisk, Topic};
pub use commands::{check_retirement, drain_leaders, drain_replicas, spread_topic};
pub use place::{REPLICAS, place};
pub use plan::{Cause, Load, Move, Obstacle, Plan, Reason, Scope};
pub use rounds::{loads, next_moves, whole_plan};
