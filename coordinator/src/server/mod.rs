//! The sockets of ZooKeeper clients.
//!
//! | file | job |
//! |---|---|
//! | `listener` | accepting, and the limit per address |
//! | `admission` | the limit on all connections, and the reserve for brokers |
//! | `connection` | one socket: reads a four-letter word or requests, and writes the queued replies |
//! | `early_clients` | clients that connect before the server is ready |

pub(crate) mod admission;
pub(crate) mod connection;
pub(crate) mod early_clients;
pub(crate) mod listener;
