//! The requests that look up an offset by a timestamp or a leader epoch, in the local log or in tiered
//! storage.

pub(super) mod list_offsets;
pub(super) mod offset_for_leader_epoch;
mod tiered;
