//! The exact list of actions that the engine returns for each event, one file per event. The clock is
//! simulated.

mod corruption_found;
mod digest;
mod fixture;
mod persisted;
mod propose;
mod read;
mod received;
mod receiving;
mod reconfigure;
mod snapshot_broken;
mod snapshot_chunk_stored;
mod snapshot_not_stored;
mod snapshot_received;
mod snapshot_stored;
mod stalled;
mod start;
mod tick;
mod touches;
mod transfer;
mod unreachable;
