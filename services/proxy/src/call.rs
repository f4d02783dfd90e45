//! A request that its port admits, with its user's client and its parameters.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use loggos_client::{Cluster, PartitionId, TopicName};
use loggos_runtime::http::{Parameters, User};
use loggos_runtime::options;
use loggos_schema_registry::Rights;

use crate::error::{Error, Result};
use crate::state::{AddressShare, Proxy};

pub struct Call {
    pub proxy: Arc<Proxy>,
    pub user: User,
    pub cluster: Cluster,
    pub share: Arc<AddressShare>,
    /// The user's rights on schemas.
    pub rights: Arc<dyn Rights>,
    pub headers: HeaderMap,
    path: BTreeMap<String, String>,
    pub query: Parameters,
}

impl FromRequestParts<Arc<Proxy>> for Call {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, proxy: &Arc<Proxy>) -> Result<Self> {
        if is_embedded_by_another_site(&parts.headers) {
            return Err(Error::CrossSite);
        }

        let user = proxy.server.backend().user(&parts.extensions);
        let access = proxy.server.access(&parts.extensions, &user);
        let (is_allowed, verb) =
            if parts.method.is_safe() { (access.reads, "read") } else { (access.writes, "write") };
        if !is_allowed {
            return Err(Error::Closed(verb));
        }
        let rights = parts.extensions.get::<Arc<dyn Rights>>().cloned();
        let rights = rights.ok_or(Error::Closed(verb))?;

        let path = Path::<BTreeMap<String, String>>::from_request_parts(parts, proxy).await;
        let Path(path) = path.map_err(|error| Error::parameter("the path", error))?;
        let query = Parameters::parse(parts.uri.query().unwrap_or_default());
        // The parser replaces invalid bytes, which would silently change a key.
        if let Some((name, _)) = query.0.iter().find(|(_, value)| value.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(Error::parameter(name, "it is not UTF-8"));
        }

        let cluster = proxy.clusters.get(proxy.server.backend(), &user)?;
        let share = proxy.shares.of(user.name(), user.host);
        let headers = std::mem::take(&mut parts.headers);
        Ok(Self { proxy: Arc::clone(proxy), user, cluster, share, rights, headers, path, query })
    }
}

/// The port checks `Origin`, which every POST of a page has. The GET of an image, script or frame has none,
/// but would carry the browser's login and occupy a reader.
fn is_embedded_by_another_site(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site")
        && headers.get("sec-fetch-dest").is_none_or(|destination| destination != "document")
        && !headers.contains_key(header::ORIGIN)
}

impl Call {
    /// A part of the path, by its name in the route.
    pub fn segment(&self, name: &str) -> Option<&str> {
        self.path.get(name).map(String::as_str)
    }

    pub fn topic(&self) -> Result<TopicName> {
        options::topic_name(self.segment("topic").unwrap_or_default())
            .map_err(|why| Error::parameter("the topic", why))
    }

    /// The partition in the path.
    pub fn partition(&self) -> Result<Option<PartitionId>> {
        let partition = self.segment("partition").map(options::partition).transpose();
        partition.map_err(|why| Error::parameter("the partition", why))
    }

    /// A header's text; empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// `Content-Type` without its parameters.
    pub fn media_type(&self) -> String {
        self.header("content-type").split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }
}
