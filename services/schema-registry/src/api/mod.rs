//! Confluent's REST API: reads a request, and hands it to `list`, `read` or `write`.

pub mod call;
mod list;
pub mod read;
mod write;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{Extensions, Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use loggos_protocol::acl::{Operation, Resource};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use self::call::{Call, count_values};
use crate::error::{CONTENT_TYPE, Error};
use crate::rights::{Access, Rights};
use crate::store::Store;

/// The first segments of the routes' paths.
pub const PATHS: [&str; 8] =
    ["subjects", "schemas", "config", "mode", "compatibility", "contexts", "associations", "v1"];
/// Enough for the largest schema, escaped as a JSON string.
const BODY_BYTES_MAX: usize = 3 << 20;
/// The bodies of all requests in progress.
const IN_FLIGHT_BYTES_MAX: usize = 24 << 20;
/// The JSON values of one body, and of all. Parsed, a value can take a hundred times its bytes.
const BODY_VALUES_MAX: usize = 10_000;
const IN_FLIGHT_VALUES_MAX: usize = 50_000;
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

struct InFlight {
    bytes: Semaphore,
    values: Semaphore,
}

/// A caller's rights, as far as the port allows them.
struct OnPort {
    rights: Arc<dyn Rights>,
    access: Access,
}

impl Rights for OnPort {
    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        is_open(self.access, operation) && self.rights.allows(operation, resource)
    }

    fn audit(&self, action: &str, error: Option<&str>) {
        self.rights.audit(action, error);
    }
}

fn is_open(access: Access, operation: Operation) -> bool {
    access.writes || operation == Operation::Describe
}

/// The routes. They expect an `Arc<dyn Rights>` among a request's extensions.
pub fn routes(
    store: Store,
    access: impl Fn(&Extensions) -> Access + Clone + Send + Sync + 'static,
) -> Router {
    let in_flight = Arc::new(InFlight {
        bytes: Semaphore::new(IN_FLIGHT_BYTES_MAX),
        values: Semaphore::new(IN_FLIGHT_VALUES_MAX),
    });
    let handler = any(move |request: Request| {
        let store = store.clone();
        let in_flight = Arc::clone(&in_flight);
        let access = access(request.extensions());
        async move { handle(&store, &in_flight, access, request).await }
    });

    let paths = PATHS
        .iter()
        .flat_map(|first| [format!("/{first}"), format!("/{first}/"), format!("/{first}/{{*rest}}")]);
    paths.fold(Router::new(), |router, path| router.route(&path, handler.clone()))
}

async fn handle(
    store: &Store,
    in_flight: &InFlight,
    access: Access,
    request: Request,
) -> Result<Response, Error> {
    if !access.reads {
        return Err(Error::Closed("read"));
    }

    let (head, body) = request.into_parts();
    let rights = head.extensions.get::<Arc<dyn Rights>>().ok_or(Error::NoRoute)?;
    let accept = head.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let content_type = content_type(accept.unwrap_or_default()).ok_or(Error::NotAcceptable)?;

    let too_large = || Error::TooLarge("The request is larger than 3 MiB; a schema may have 1 MB");
    let expected_bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
    let receiving = async {
        let bytes_permit = reserve(&in_flight.bytes, expected_bytes as usize).await;
        let body = to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| too_large())?;

        let values = count_values(&body);
        if values > BODY_VALUES_MAX {
            return Err(Error::TooLarge("The request has more than 10,000 JSON values beside its schema"));
        }
        let values_permit = reserve(&in_flight.values, values).await;
        Ok(((bytes_permit, values_permit), body))
    };
    let late = |_| Error::Unavailable("receiving the request takes too long".to_owned());
    let (_permits, body) = timeout(BODY_TIMEOUT, receiving).await.map_err(late)??;
    let call = Call::new(&head.uri, body)?;

    // Only the state tells whether a registration changes anything, so the port limits the rights.
    let limited: Arc<dyn Rights> = Arc::new(OnPort { rights: Arc::clone(rights), access });

    // This server's ACLs may lag behind a new grant, so a denial is checked again with current ones. The
    // request can be repeated, because each append checks its right first.
    let mut outcome = respond(store, &head.method, &call, &limited).await;
    if let Err(Error::Denied(denied) | Error::SchemaDenied(_, denied)) = &outcome
        && is_open(access, denied.operation)
        && rights.recheck(denied).await
    {
        outcome = respond(store, &head.method, &call, &limited).await;
    }

    match outcome {
        Err(Error::Denied(denied)) if !is_open(access, denied.operation) => Err(Error::Closed("change")),
        outcome => Ok(([(header::CONTENT_TYPE, content_type)], outcome).into_response()),
    }
}

/// The type of a response that `Accept` prefers. Only another version of this API is refused, since clients
/// send all kinds of types.
fn content_type(accept: &str) -> Option<&'static str> {
    let offers = accept.rsplit(',').filter_map(|offer| {
        let mut parts = offer.split(';').map(str::trim);
        let name = parts.next()?;
        let is_named = !["", "*", "*/*", "application/*"].contains(&name);
        let served = [CONTENT_TYPE, "application/vnd.schemaregistry+json", "application/json"];
        let served = served.into_iter().find(|served| !is_named || served.eq_ignore_ascii_case(name))?;
        let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok()).unwrap_or(1.0);
        let rank = ((quality * 1000.0) as u32, is_named);
        (quality > 0.0).then_some((rank, served))
    });

    match offers.max_by_key(|(rank, _)| *rank) {
        Some((_, served)) => Some(served),
        None if accept.contains("vnd.schemaregistry") => None,
        None => Some(CONTENT_TYPE),
    }
}

/// A request that needs nothing doesn't queue behind large ones.
async fn reserve(budget: &Semaphore, amount: usize) -> Option<SemaphorePermit<'_>> {
    if amount == 0 { None } else { budget.acquire_many(amount as u32).await.ok() }
}

async fn respond(
    store: &Store,
    method: &Method,
    call: &Call,
    rights: &Arc<dyn Rights>,
) -> Result<Body, Error> {
    let json = match (method.as_str(), &call.path()[..]) {
        ("GET" | "HEAD", ["subjects" | "schemas" | "contexts"]) => {
            return list::respond(store, call, rights).await;
        }
        ("GET" | "HEAD", _) => match read::respond(store, call, &**rights).await? {
            Value::String(schema) => return Ok(schema.into()),
            Value::Array(items) => call.page(items).collect(),
            json => json,
        },
        (method, _) => write::respond(store, method, call, rights).await?,
    };
    Ok(json.to_string().into())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use loggos_schema::{Guid, SchemaId};
    use rand::prelude::*;

    use super::*;
    use crate::choice::Usage;
    use crate::rights::Unrestricted;
    use crate::state::{Catalog, Lookup};

    /// `Accept`, a path, and the keys and values of three records.
    const VALID: [&str; 8] = [
        "application/json;q=0.5, */*, application/vnd.schemaregistry.v1+json; q=1e9",
        "/contexts/.eu/schemas/ids/1?subject=%3A.eu%3At-value&usage=key",
        r#"{"keytype":"SCHEMA","subject":":.eu:t-value","version":1,"magic":1}"#,
        r#"{"id":1,"schema":"int","references":[],"deleted":false}"#,
        r#"{"keytype":"CONFIG","subject":"t-value","magic":0}"#,
        r#"{"compatibilityLevel":"FULL","validateNewSchemas":false}"#,
        r#"{"keytype":"NOOP","subject":":.eu:1","magic":0}"#,
        r#"{"greatestId":1,"guid":"90015098-3cd2-4fb0-d696-3f7d28e17f72"}"#,
    ];

    #[test]
    fn no_header_path_or_stored_record_panics() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut resolved = 0u64;
        let began = Instant::now();
        let seconds = loggos_seeds::number("LOGGOS_FUZZ_SECONDS").unwrap_or(0);
        for _ in (0u64..).take_while(|inputs| *inputs < 1_000 || began.elapsed().as_secs() < seconds) {
            let mut texts = VALID.map(|text| text.as_bytes().to_vec());
            for _ in 0..4 {
                let text = texts.choose_mut(&mut rng).expect("some");
                let [to, from] = [(); 2].map(|()| {
                    let start = rng.random_range(0..text.len());
                    start..text.len().min(start + rng.random_range(0..8))
                });
                let piece = if rng.random() { text[from].to_vec() } else { vec![rng.random()] };
                text.splice(to, piece);
            }
            content_type(&String::from_utf8_lossy(&texts[0]));
            let mut state = Catalog::default();
            texts[2..].chunks(2).for_each(|record| state.apply(Some(&record[0]), Some(&record[1])));
            let uri = axum::http::Uri::try_from(&texts[1][..]).ok();
            let Some(call) = uri.and_then(|uri| Call::new(&uri, Default::default()).ok()) else { continue };
            let subject = call.subject(call.query.text("subject"));
            for id in [SchemaId::Id(1), SchemaId::Guid(Guid::of("int", [], &[]))] {
                assert!(state.in_subject(id, &|_| Some("absent".to_owned())).is_none());
                let lookup = Lookup { usage: Some(Usage::Key), ..Lookup::new(id, &subject) };
                resolved += u64::from(state.resolve(lookup, &Unrestricted).is_ok());
            }
        }
        assert!(resolved > 100, "{resolved}");
    }
}
