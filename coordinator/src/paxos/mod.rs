//! Multi-Paxos: how the servers of an ensemble agree on a sequence of values.
//!
//! Pure. No clock, thread, socket, file or randomness of its own; values are opaque bytes and no znode is
//! known here. One `engine::PaxosEngine` per server takes an [`event::PaxosEvent`] at a time and says what to
//! do:
//!
//! ```text
//!   peers' messages ─┐                                ┌─> Persist ... (comes back as Persisted)
//!   Persisted        │     acceptor   promises, votes │─> Send to a peer
//!   Propose, Read    ├──>  proposer   phase 1 and 2   ├─> Apply the next chosen value
//!   Tick             │     learner    chosen prefix   │─> ReadReady, Leader, TakeSnapshot ...
//!   snapshots        ┘     lease      who may lead    └
//! ```
//!
//! `basic.rs` is the paper's single-decree algorithm by itself, to be read first. Asserts name the invariants
//! of `tests/sim/invariants/` by their numbers, I1 and so on.

pub mod acceptor;
pub mod automatic_changes;
pub mod ballot;
pub mod basic;
pub mod clocks;
pub mod codec;
pub mod digests;
pub mod engine;
pub mod event;
pub mod learner;
pub mod lease;
mod member_downtime;
pub mod membership;
pub mod message;
pub mod monotonic_time;
mod outbox;
pub mod pause_monitor;
pub mod planted_bugs;
mod proposer;
pub mod quorum;
mod round_trip;
pub mod spare_eviction;
pub mod traffic;
pub mod value;
pub mod value_choice;
pub mod voters;
