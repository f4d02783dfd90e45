//! The routes for applications, on the HTTP port and on `--api-listen`.

use axum::Router;
use loggos_schema_registry::Store;

/// The first segments of the paths of records over HTTP.
const PROXY_PATHS: [&str; 5] = ["topics", "groups", "consumers", "v3", "openapi.json"];

/// Whether paths with this first segment are among these routes.
pub fn serves(first: &str) -> bool {
    loggos_schema_registry::PATHS.contains(&first) || PROXY_PATHS.contains(&first)
}

pub fn api_routes(schemas: &Store) -> Router {
    loggos_schema_registry::routes(schemas.clone())
}
