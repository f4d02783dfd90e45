//! A request's path, query and body. Pure.

use axum::http::Uri;
use bytes::Bytes;
use loggos_runtime::http::Parameters;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::state::Selector;
use crate::subject;

#[derive(Clone)]
pub struct Call {
    /// The context that a path names if it starts with `/contexts/NAME/`.
    pub context: Option<String>,
    segments: Vec<String>,
    pub query: Parameters,
    body: Bytes,
}

impl Call {
    pub fn new(uri: &Uri, body: Bytes) -> Result<Self, Error> {
        let decoded = uri
            .path()
            .trim_matches('/')
            .split('/')
            .map(|segment| percent_decode_str(segment).decode_utf8().map(String::from));
        let mut segments: Vec<String> =
            decoded.collect::<Result<_, _>>().map_err(|_| Error::InvalidSubject)?;

        let mut context = None;
        if let [first, name, _, ..] = &segments[..]
            && first == "contexts"
        {
            let name = name.trim_matches(':').trim_start_matches('.');
            context = Some(subject::qualify("", &format!(":.{name}:")));
            segments.drain(..2);
        }

        let query = Parameters::parse(uri.query().unwrap_or_default());
        Ok(Self { context, segments, query, body })
    }

    pub fn path(&self) -> Vec<&str> {
        self.segments.iter().map(String::as_str).collect()
    }

    /// The qualified form of a subject. An empty name gives the request's context.
    pub fn subject(&self, name: &str) -> String {
        if name.starts_with(subject::ALL_CONTEXTS) {
            name.to_owned()
        } else {
            subject::qualify(self.context.as_deref().unwrap_or_default(), name)
        }
    }

    /// Whether a parameter is `true` in any letter case, since Python sends `True`.
    pub fn flag(&self, name: &str) -> bool {
        self.query.text(name).eq_ignore_ascii_case("true")
    }

    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let body = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        serde_json::from_slice(body).map_err(|error| Error::BadRequest(error.to_string()))
    }

    /// The part of a list that `offset` and `limit` select.
    pub fn page<T>(&self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        let offset = self.query.text("offset").parse().unwrap_or(0);
        let limit = self.query.text("limit").parse();
        items.into_iter().skip(offset).take(limit.unwrap_or(usize::MAX))
    }
}

pub fn selector(text: &str) -> Result<Selector, Error> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Selector::Number(number)),
        _ if text == "-1" || text.eq_ignore_ascii_case("latest") => Ok(Selector::Latest),
        _ => Err(Error::InvalidVersion(text.to_owned())),
    }
}

/// At least the number of values in the arrays and objects of a JSON text, without parsing it.
pub fn count_values(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_quoted = false;
    let mut count = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b'[' | b'{' | b',' if !is_quoted => count += 1,
            _ => {}
        }
    }
    count
}
