//! How a broker joins its cluster, stays registered and leaves.
//!
//! A start has three steps: `inspection` reads the state of the disks and the registry, `decision` refuses or
//! plans the start, and the other modules act on that plan (docs/internals/starts.md).
//!
//! | module | responsibility |
//! |---|---|
//! | `inspection`, `decision` | reads the disks and the registry; refuses or plans the start |
//! | `identity`, `age`, `mounts` | the files that say whose a log directory is, how old, and on which disk |
//! | `file_id` | whether such a file is a copy |
//! | [`incarnations`] | which incarnations of the broker a log directory has the data of |
//! | [`completeness`] | whether each replica is complete, unconfirmed or absent |
//! | `directories`, `hung_disks` | opens and closes the log directories, without waiting for a hung one |
//! | [`deferred_logs`] | the logs that are recovered after the log directory is open |
//! | `older_registry` | restores the strays that are newer than a restored registry |
//! | `incarnation_change`, `duplicates` | the directories' step into the next incarnation, with one copy of each partition |
//! | `join` | runs the steps of a start, up to the registration |
//! | `outdated_brokers` | the wait for live brokers of 0.6.0 or older to leave |
//! | `server_names` | the id that a replaced server inherits |
//! | `previous_session` | the session that a restart after a crash may close |
//! | `duplicate_id` | another broker that is registered under the same id |
//! | [`replaced_directory`] | withdraws incomplete replicas from the partition states |
//! | `registration` | the registration in the ensemble, and its lease |
//! | `repaired_disks` | a log directory that works again |
//! | `controlled_shutdown` | moves leadership to other brokers before a stop |
//! | [`clean_stop`] | what lets a lone server's next start keep its leader epochs |

mod age;
pub mod clean_stop;
pub mod completeness;
pub(crate) mod controlled_shutdown;
mod decision;
pub mod deferred_logs;
pub(crate) mod directories;
mod duplicate_id;
mod duplicates;
mod file_id;
pub(crate) mod hung_disks;
mod identity;
mod incarnation_change;
pub mod incarnations;
pub(crate) mod inspection;
pub(crate) mod join;
mod mounts;
mod older_registry;
mod outdated_brokers;
mod previous_session;
pub(crate) mod registration;
pub(crate) mod repaired_disks;
pub mod replaced_directory;
mod server_names;

pub use inspection::{check_coordinator_directory, check_directory_paths};
