//! The broker's network layer: accepts connections, reads request frames, and sends responses in request
//! order.
//!
//! | file | job |
//! |---|---|
//! | `listener`, `limits` | accepting; how many connections, and how fast |
//! | `sockets` | a listener's sockets, in both families for `localhost` |
//! | `descriptors` | how many file descriptors are for connections, and how many for segments |
//! | `connection` | TLS, deadlines and closing of one connection |
//! | `authenticator`, `login` | which requests pass before and after a login; the SASL state machine (pure) |
//! | `pipeline` | requests begun in order, responses sent in order |
//! | `diagnosis` | what is wrong with bytes that aren't Kafka's, in words (pure) |
//! | `request_metrics` | how many requests there were, how large, how long |
//! | `in_flight` | the requests in flight on a connection, and their bounds |
//! | `open_connections` | closing all of them from another thread |
//! | `response_buffer` | finished responses, until they are sent together |
//! | `send` | a response's parts onto the socket, file slices by sendfile |

mod authenticator;
mod connection;
mod descriptors;
mod diagnosis;
mod in_flight;
mod limits;
mod listener;
mod login;
mod open_connections;
mod pipeline;
mod request_metrics;
mod response_buffer;
mod send;
mod sockets;

pub(crate) use descriptors::DescriptorBudget;
pub(crate) use listener::BoundListeners;
pub(crate) use open_connections::OpenConnections;
