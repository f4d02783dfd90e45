//! A request that its port admits, with its user's client and its parameters.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use loggos_client::{Cluster, PartitionId, TopicName};
use loggos_runtime::http::User;
use loggos_runtime::options;
use loggos_schema_registry::Rights;

use crate::error::{Error, Result};
use crate::state::Proxy;

pub struct Call {
    pub proxy: Arc<Proxy>,
    pub user: User,
    pub cluster: Cluster,
    /// On schemas.
    pub rights: Arc<dyn Rights>,
    pub headers: HeaderMap,
    path: BTreeMap<String, String>,
    query: Vec<(String, String)>,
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
        let rights = parts.extensions.get::<Arc<dyn Rights>>().filter(|_| is_allowed).cloned();
        let rights = rights.ok_or(Error::Closed(verb))?;
        let path = Path::<BTreeMap<String, String>>::from_request_parts(parts, proxy).await;
        let Path(path) = path.map_err(|error| Error::parameter("the path", error))?;
        let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        let Query(query) = query.map_err(|error| Error::parameter("the query", error))?;
        // The parser replaces invalid bytes, which would silently change a key.
        if let Some((name, _)) = query.iter().find(|(_, value)| value.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(Error::parameter(name, "it is not UTF-8"));
        }
        let cluster = proxy.clusters.get(proxy.server.backend(), &user)?;
        let headers = std::mem::take(&mut parts.headers);
        Ok(Self { proxy: Arc::clone(proxy), user, cluster, rights, headers, path, query })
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

    /// Rejects other parameters, since a misspelt one would silently do something else.
    pub fn accept_only(&self, names: &[&str]) -> Result<()> {
        let Some((name, _)) = self.query.iter().find(|(name, _)| !names.contains(&name.as_str())) else {
            return Ok(());
        };
        Err(Error::parameter(name, format!("there is no such parameter; this route has {names:?}")))
    }

    /// Every value of a parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// A parameter that may be given once.
    pub fn one<T, E: Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> std::result::Result<T, E>,
    ) -> Result<Option<T>> {
        if self.all(name).count() > 1 {
            return Err(Error::parameter(name, "it is given twice"));
        }
        self.all(name).next().map(parse).transpose().map_err(|why| Error::parameter(name, why))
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
