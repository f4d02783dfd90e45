//! The cache of committed offsets, and their writes to the registry. The handlers of OffsetCommit and
//! OffsetFetch are in the module `ownership`.
//!
//! | file | job |
//! |---|---|
//! | `committed`, `slots` | the offsets of one group; what is known of each partition |
//! | `guards` | defences against late transactional commits |
//! | `commit_queue` | commits of many groups, gathered for one write |
//! | `committer` | the task that writes a round at a time |
//! | `connection` | whether a client still waits for its response |
//! | `standalone_consumers` | the clients that commit without being members |
//! | `resets` | the commits that would undo a reset under a pause |
//! | `former` | logs the offsets that a reset or a deletion replaces |

mod commit_queue;
pub(super) mod committed;
pub(super) mod committer;
pub(super) mod connection;
pub(super) mod former;
pub(super) mod guards;
pub(super) mod resets;
mod slots;
pub(super) mod standalone_consumers;
