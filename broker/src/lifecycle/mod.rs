//! How a broker joins its cluster, stays registered and leaves.
//!
//! | module | responsibility |
//! |---|---|
//! | `join` | finds the broker's id and registers it at startup |
//! | [`deferred_logs`] | the logs that are recovered after the log directory is open |
//! | `server_names` | the id that a replaced server inherits |
//! | `identity` | the identity file in the data directory |
//! | [`incarnations`] | which incarnations of the broker a data directory has the data of |
//! | `previous_session` | the session that a restart after a crash may close |
//! | `duplicate_id` | another broker that is registered under the same id |
//! | [`replaced_directory`] | an id on a different or corrupt data directory |
//! | `registration` | the registration in the ensemble, and its lease |
//! | `controlled_shutdown` | moves leadership to other brokers before a stop |

pub(crate) mod controlled_shutdown;
pub mod deferred_logs;
mod duplicate_id;
pub(crate) mod identity;
pub mod incarnations;
pub(crate) mod join;
mod previous_session;
pub(crate) mod registration;
pub mod replaced_directory;
mod server_names;
