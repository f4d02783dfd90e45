//! The HTTP port. It is part of the binary, so that no library crate needs HTTP.
//!
//! | file | job |
//! |---|---|
//! | `routes` | the server; `/`, `/metrics`, `/healthz` (the process answers), `/readyz` (it serves clients), `/status` |
//! | `coordinator_routes`, `origin_check` | `/commands/*`, and its protection from foreign web pages |
//! | `listener`, `login` | TLS; who calls, and whether they may |
//! | `metrics` | the body of `/metrics` |

pub mod coordinator_routes;
mod listener;
mod login;
pub mod metrics;
mod origin_check;
mod routes;

pub use login::Caller;
pub use origin_check::Names;
pub use routes::{ConsoleRoutes, NotReady, Port, bind, serve_console, serve_status};
