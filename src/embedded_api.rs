//! The routes for applications, on the HTTP port and on `--api-listen`.

use axum::Router;
use axum::http::Extensions;
use loggos_console::Policy;
use loggos_proxy::{Access, Server};
use loggos_runtime::http::{Backend, OnApiPort, User};
use loggos_schema_registry::Store;

/// The first segments of the paths of records over HTTP.
const PROXY_PATHS: [&str; 5] = ["topics", "groups", "consumers", "v3", "openapi.json"];

/// Whether paths with this first segment are among these routes.
pub fn serves(first: &str) -> bool {
    loggos_schema_registry::PATHS.contains(&first) || PROXY_PATHS.contains(&first)
}

/// This server, as records over HTTP see it.
pub struct Records {
    pub backend: Box<dyn Backend>,
    pub policy: Policy,
    /// Whether the HTTP port is on loopback.
    pub is_on_loopback: bool,
}

impl Server for Records {
    fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    /// The HTTP port may have been opened only for Prometheus, so it allows no more than its console does.
    fn access(&self, request: &Extensions, user: &User) -> Access {
        let (reads, writes) = match request.get::<OnApiPort>() {
            Some(_) => (true, true),
            None => self.policy.allows_records(self.is_on_loopback || user.name().is_some()),
        };
        Access { reads, writes }
    }

    fn descriptors(&self) -> usize {
        loggos_coordinator::config::descriptor_limit()
    }
}

pub fn api_routes(schemas: &Store, records: Records) -> Router {
    loggos_schema_registry::routes(schemas.clone())
        .merge(loggos_proxy::routes(Box::new(records), schemas.clone()))
}
