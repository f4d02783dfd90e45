//! Produce and consume over HTTP. See docs/guides/http.md.
//!
//! The proxy is a client of the cluster that acts as its user, so the brokers' ACLs and quotas apply. It
//! keeps no state of a consumer: a cursor says all, and every server takes it.
//!
//! | file | job |
//! |---|---|
//! | `routes`, `openapi.json` | URLs to handlers, and their description, with the schema registry's |
//! | `state`, `call`, `error` | the limits that requests share; a request's user and parameters; errors |
//! | `topics` | topics and partitions |
//! | `produce`, `body`, `formats`, `writer` | the handlers; the body; its records; their batches |
//! | `memory` | the budgets of bytes |
//! | `pacer` | when a throttled address's next batch is sent |
//! | `consume`, `cursor`, `reader`, `page` | the handlers; positions; fetches; records as JSON |
//! | `waiting_fetcher`, `idle_fetchers` | the fetches that wait for records; keeps them between polls |

mod body;
mod call;
mod consume;
mod cursor;
mod error;
mod formats;
mod idle_fetchers;
mod memory;
mod pacer;
mod page;
mod produce;
mod reader;
mod routes;
mod state;
mod topics;
mod waiting_fetcher;
mod writer;

pub use consume::{reconnect_later, wants_events};
pub use routes::routes;
pub use state::Server;
