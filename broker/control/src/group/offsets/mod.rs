//! Committed offsets.
//!
//! | file | job |
//! |---|---|
//! | `committed` | the offsets of one group |
//! | `requests` | commit, fetch, deletion, expiry |
//! | `transactional`, `guards` | pending offsets of transactions |
//! | `round` | commits of many groups, gathered for one write |
//! | `committer` | the task that writes a round at a time |
//! | `connection` | whether a client still waits for its response |

pub(super) mod committed;
pub(super) mod committer;
pub(super) mod connection;
pub(super) mod guards;
pub(super) mod requests;
mod round;
pub(super) mod transactional;
