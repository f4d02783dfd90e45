//! The routes for applications, on the HTTP port and on `--api-listen`.

use std::sync::Arc;

use axum::Router;
use axum::http::Extensions;
use loggos_console::Policy;
use loggos_proxy::Server;
use loggos_runtime::http::{Backend, OnApiPort, User};
use loggos_schema_registry::{Access, Store};

/// The first segments of the paths of records over HTTP.
const PROXY_PATHS: [&str; 6] = ["brokers", "topics", "groups", "consumers", "v3", "openapi.json"];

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

impl Records {
    /// The HTTP port may have been opened only for Prometheus, so it allows no more than its console does.
    fn access_by(
        &self,
        allows: fn(Policy, bool) -> (bool, bool),
        request: &Extensions,
        user: &User,
    ) -> Access {
        let (reads, writes) = match request.get::<OnApiPort>() {
            Some(_) => (true, true),
            None => allows(self.policy, self.is_on_loopback || user.name().is_some()),
        };
        Access { reads, writes }
    }
}

impl Server for Records {
    fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    fn access(&self, request: &Extensions, user: &User) -> Access {
        self.access_by(Policy::allows_records, request, user)
    }

    fn descriptors(&self) -> usize {
        loggos_coordinator::config::descriptor_limit()
    }
}

pub fn api_routes(schemas: &Store, records: Records) -> Router {
    let records = Arc::new(records);
    let proxy = loggos_proxy::routes(Arc::<Records>::clone(&records), schemas.clone());
    let access = move |request: &Extensions| {
        records.access_by(Policy::allows_schemas, request, &records.backend.user(request))
    };
    loggos_schema_registry::routes(schemas.clone(), access).merge(proxy)
}
