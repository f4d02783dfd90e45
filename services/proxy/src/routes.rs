//! The routes, and the headers of all their responses.

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderName, HeaderValue, header};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::{any, get, post};
use loggos_schema_registry::Store;

use crate::error::Error;
use crate::state::{Proxy, Server};
use crate::{consume, produce, topics};

const OPENAPI: &str = include_str!("openapi.json");
const NO_V3: &str =
    "the REST API v3 is not served; produce with POST /topics/TOPIC as in v2, or see /openapi.json";
const NO_INSTANCES: &str = "consumer instances are not served, since they live on one server; read with GET \
                            /topics/TOPIC/records?group=GROUP, and commit with POST /groups/GROUP/offsets";
/// Records are no pages or scripts, whatever they hold, and no cache may keep them.
const HEADERS: [(HeaderName, &str); 2] =
    [(header::X_CONTENT_TYPE_OPTIONS, "nosniff"), (header::CACHE_CONTROL, "no-store")];

/// The proxy's routes, which connect at the first request. The caller checks logins, `Host` and `Origin`, and
/// puts the user's `Arc<dyn Rights>` among a request's extensions.
pub fn routes(server: Arc<dyn Server>, schemas: Store) -> Router {
    Router::new()
        .route("/openapi.json", get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI)))
        .route("/brokers", get(topics::brokers))
        .route("/topics", get(topics::list))
        .route("/topics/", get(topics::list))
        .route("/topics/{topic}", get(topics::topic).post(produce::v2))
        .route("/topics/{topic}/records", get(consume::of_topic).post(produce::plain))
        .route("/topics/{topic}/partitions", get(topics::partitions))
        .route("/topics/{topic}/partitions/{partition}", get(topics::partitions).post(produce::v2))
        .route("/topics/{topic}/partitions/{partition}/records", get(consume::of_partition))
        .route("/topics/{topic}/partitions/{partition}/offsets", get(topics::offsets))
        .route("/groups/{group}/offsets", post(consume::commit))
        .route("/consumers/{*rest}", any(async || Error::NotImplemented(NO_INSTANCES)))
        .route("/v3/{*rest}", any(async || Error::NotImplemented(NO_V3)))
        .route_layer(map_response(add_headers))
        .with_state(Arc::new(Proxy::new(server, schemas)))
}

async fn add_headers(mut response: Response) -> Response {
    response.headers_mut().extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
