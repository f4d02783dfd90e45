//! The ZooKeeper client protocol, without sockets. Both `server` and `driver` use this module, which imports
//! neither.
//!
//! | file | job |
//! |---|---|
//! | `request` | turns writes into commands of the tree, and evaluates reads |
//! | `access` | what a client may request when the security mode `required` makes clients log in |
//! | `outbox` | the bounded queue of frames for one client |
//! | `four_letter` | the texts of four-letter words |

pub(crate) mod access;
pub(crate) mod four_letter;
pub(crate) mod outbox;
pub(crate) mod request;

/// The listen backlog, which the four-letter word `conf` reports.
pub(crate) const BACKLOG: u32 = 1024;
