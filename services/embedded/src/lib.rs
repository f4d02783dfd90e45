//! Binds the services to the broker of their process. No other service knows the broker's crate.
//!
//! | file | job |
//! |---|---|
//! | `local`, `api` | mount the console and the routes for applications, as clients of this broker |
//! | `http_login` | checks HTTP requests against its users and ACLs |
//! | `monitor` | the metrics of its topics and groups |
//! | `schema_validation` | checks its produced records against the schema registry |

mod api;
mod http_login;
mod local;
mod monitor;
mod schema_validation;

pub use http_login::{ChangeRules, Guard};
pub use local::Embedded;
