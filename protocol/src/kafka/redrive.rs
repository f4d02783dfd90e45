//! How a client returns finished records to a share group.

/// An empty tagged field of a ShareAcknowledge request, which then belongs to no session: its acknowledgement
/// batches name the offsets to reopen. A broker that did so repeats the tag in its response.
pub const TAG: i32 = 10_052;
