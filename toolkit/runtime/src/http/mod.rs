//! The HTTP port of servers, agents, mirrors and the console.
//!
//! | file | job |
//! |---|---|
//! | `routes` | the server; `/`, `/metrics`, `/healthz` (liveness), `/readyz` (readiness), `/status` |
//! | `listener`, `guard` | connections; the hooks for TLS, authentication and authorization |
//! | `token` | a command's proof that it can read the data directory |
//! | `origin_check` | protection from cross-site requests |
//! | `parameters` | query strings and forms |
//! | `users`, `slots` | the Kafka clients that act as a request's user; a user's share of long requests |
//! | `forming` | what `/readyz` says while a new cluster forms |
//! | `cluster_id` | `/v1/metadata/id` |
//! | `client` | the tools' requests |
//! | `metrics`, `histograms` | the body of `/metrics` |

pub mod client;
mod cluster_id;
mod error;
mod forming;
mod guard;
mod histograms;
mod listener;
pub mod metrics;
mod origin_check;
mod parameters;
mod routes;
mod slots;
pub mod token;
mod users;

pub use cluster_id::{CLUSTER_ID_PATH, ClusterIdSource, parse_cluster_id};
pub use error::HttpError;
pub use forming::{FORMING, is_forming};
pub use guard::{Guard, Peer};
pub use origin_check::Names;
pub use parameters::{InvalidParameter, Parameters};
pub use routes::{
    CANNOT_STOP_YET, ConsoleRoutes, NotReady, OnApiPort, Port, Readiness, StopObstacle, bind, serve_console,
    serve_status,
};
pub use slots::{Slot, Slots};
pub use users::{Backend, BrokerStopping, SharedClusters, User};
