//! Sockets: connections are accepted, frames taken off them, answers sent in the order of the requests.
//!
//! | file | what it knows |
//! |---|---|
//! | `listener`, `limits` | accepting; how many connections, and how fast |
//! | `descriptors` | how many file descriptors are for connections, and how many for segments |
//! | `connection` | one connection's life: TLS, deadlines, the end |
//! | `gate`, `login` | which requests pass before and after a login; the SASL state machine (pure) |
//! | `pipeline` | its two halves: requests begun in order, answers sent in order |
//! | `diagnosis` | what is wrong with bytes that aren't Kafka's, in words (pure) |
//! | `request_metrics` | how many requests there were, how large, how long |
//! | `receive`, `frame_pool` | frames off the socket; reused memory for the large ones |
//! | `open_connections` | closing all of them from another thread |
//! | `send` | an answer's pieces onto the socket, those in files by sendfile |
//!
//! Called by `broker`.

mod connection;
mod descriptors;
mod diagnosis;
mod frame_pool;
mod gate;
mod limits;
mod listener;
mod login;
mod open_connections;
mod pipeline;
mod receive;
mod request_metrics;
mod send;

pub(crate) use descriptors::Descriptors;
pub(crate) use listener::Listeners;
pub(crate) use open_connections::OpenConnections;
