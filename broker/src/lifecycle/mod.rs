//! How a broker joins its cluster, stays registered and leaves.
//!
//! | module | responsibility |
//! |---|---|
//! | `directories`, `mounts` | opens and closes the log directories; notices an unmounted one |
//! | `join` | finds the broker's id and registers it at startup |
//! | [`deferred_logs`] | the logs that are recovered after the log directory is open |
//! | `server_names` | the id that a replaced server inherits |
//! | `identity` | the identity file in the data directory |
//! | [`incarnations`] | which incarnations of the broker a data directory has the data of |
//! | [`custody`], `succession` | which replicas the directories hold of an incarnation; their step into the next |
//! | `previous_session` | the session that a restart after a crash may close |
//! | `duplicate_id` | another broker that is registered under the same id |
//! | [`replaced_directory`] | an id on a different or corrupt data directory |
//! | `registration` | the registration in the ensemble, and its lease |
//! | `controlled_shutdown` | moves leadership to other brokers before a stop |

pub(crate) mod controlled_shutdown;
pub mod custody;
pub mod deferred_logs;
pub(crate) mod directories;
mod duplicate_id;
pub(crate) mod identity;
pub mod incarnations;
pub(crate) mod join;
mod mounts;
mod previous_session;
pub(crate) mod registration;
pub mod replaced_directory;
mod server_names;
mod succession;
