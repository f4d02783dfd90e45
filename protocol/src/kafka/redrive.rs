//! How a client returns finished records to a share group.

use super::PrivateTag;

/// An empty tagged field of a ShareAcknowledge request, which then belongs to no session: its acknowledgement
/// batches name the offsets to reopen. A broker that did so repeats the tag in its response.
pub const TAG: i32 = PrivateTag::Redrive as i32;

/// `loggos group redrive` keeps its progress in the share group whose name has this added.
pub const GROUP_SUFFIX: &str = ".redrive";

/// `max.message.bytes` of a new dead-letter topic: the default limit of a request, so any record fits.
pub const LETTER_BYTES_MAX: usize = crate::batch::DEFAULT_RECORDS_LIMIT;
