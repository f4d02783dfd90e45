//! Checks `Host` and `Origin` on `/commands/*`, the console and the routes for applications, so that a
//! foreign web page can't call them from a user's browser. Browsers send the host that they address and the
//! page's origin; other clients send no origin.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use loggos_protocol::address;
use serde_json::json;

/// The names that this server has, besides its addresses and `localhost`.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// The server's own names, as far as it knows them.
    pub own: Vec<String>,
    /// The names that `--http-host` adds, such as a proxy's: pages from these origins are accepted too.
    pub given: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("'{0}' is no name of this server; use its address, or add --http-host NAME")]
    UnknownHost(String),
    #[error("pages of '{0}' may not call this server")]
    ForeignOrigin(String),
    #[error("the headers Host and Origin can't be read")]
    InvalidHeaders,
}

impl Rejection {
    const fn status(&self) -> StatusCode {
        match self {
            Self::UnknownHost(_) => StatusCode::MISDIRECTED_REQUEST,
            Self::ForeignOrigin(_) => StatusCode::FORBIDDEN,
            Self::InvalidHeaders => StatusCode::BAD_REQUEST,
        }
    }
}

impl Names {
    /// Accepts or rejects a request that was sent to `host` by a page of `origin`.
    fn check(&self, host: Option<&str>, origin: Option<&str>) -> Result<(), Rejection> {
        if let Some(host) = host
            && !self.is_ours(host)
        {
            return Err(Rejection::UnknownHost(host.to_owned()));
        }

        let Some(origin) = origin else { return Ok(()) };
        let page = origin.split_once("://").map_or("", |(_, page)| page);
        let is_own = host.is_some_and(|host| !page.is_empty() && page.eq_ignore_ascii_case(host));
        if is_own || (!page.is_empty() && is_among(&self.given, name(page))) {
            return Ok(());
        }
        Err(Rejection::ForeignOrigin(origin.to_owned()))
    }

    fn is_ours(&self, host: &str) -> bool {
        let name = name(host);
        // A foreign site can point its own name at this server (DNS rebinding), and then has the same origin.
        // It can't do that with an IP address or `localhost`.
        let is_local = name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok();
        is_local || is_among(&self.own, name) || is_among(&self.given, name)
    }
}

/// The host of `host[:port]`.
fn name(host: &str) -> &str {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address;
    }
    let name = address::host(host);
    name.trim_suffix('.')
}

fn is_among(names: &[String], name: &str) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// The middleware. Its errors have the JSON format of `/commands`.
pub async fn guard(State(names): State<Arc<Names>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let checked = match (one(headers, header::HOST), one(headers, header::ORIGIN)) {
        (Ok(host), Ok(origin)) => names.check(host, origin),
        _ => Err(Rejection::InvalidHeaders),
    };

    match checked {
        Ok(()) => next.run(request).await,
        Err(error) => (error.status(), Json(json!({ "error": error.to_string() }))).into_response(),
    }
}

/// The one value of a header, if it is there.
fn one(headers: &HeaderMap, name: HeaderName) -> Result<Option<&str>, ()> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) => value.to_str().map(Some).map_err(|_| ()),
        (Some(_), Some(_)) => Err(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_and_own_pages_are_served_and_foreign_ones_are_not() {
        let names = Names { own: vec!["node1".to_owned()], given: vec!["ops.example".to_owned()] };
        let status = |host, origin| names.check(host, origin).map_err(|error| error.status().as_u16());
        for host in [
            "127.0.0.1:9644",
            "localhost:9644",
            "LOCALHOST",
            "[::1]:9644",
            "10.1.2.3",
            "Node1:80",
            "ops.example",
        ] {
            assert_eq!(status(Some(host), None), Ok(()), "{host}");
        }
        assert_eq!(status(None, None), Ok(()), "HTTP/1.0");
        for host in ["evil.example:9644", "localhost.evil.example", "127.0.0.1.evil.example:9644", ""] {
            assert_eq!(status(Some(host), None), Err(421), "{host}");
        }
        let at = Some("localhost:9644");
        assert_eq!(status(at, Some("http://localhost:9644")), Ok(()));
        assert_eq!(status(at, Some("https://ops.example")), Ok(()), "a proxy that names us anew");
        for origin in ["http://localhost:18099", "http://localhost", "https://evil.example", "null", ""] {
            assert_eq!(status(at, Some(origin)), Err(403), "{origin}");
        }
        assert_eq!(status(None, Some("http://localhost:9644")), Err(403));
    }
}
