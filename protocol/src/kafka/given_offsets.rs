//! How a mirror learns what a broker accepts in a topic with `loggos.append.offsets=given`.

use super::PrivateTag;

/// In an ApiVersions request, and in the response of a broker that accepts there whatever a source holds:
/// batches of any size and time, with their append times, and batches without records.
pub const VERBATIM_TAG: i32 = PrivateTag::Verbatim as i32;
