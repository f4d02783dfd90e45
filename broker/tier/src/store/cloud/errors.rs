//! Names the cause of a failed request. `object_store` gives most statuses only as text, which also has
//! the request's URL and the response's body, which may hold credentials. Pure.

use object_store::Error;

use crate::store::StoreError;

/// The longest part of a response that is repeated.
const ELEMENT_CHARS_MAX: usize = 200;
/// With status 400, these words mean that the request was corrupted or delayed in transit.
const IN_TRANSIT: [&str; 5] = ["BadDigest", "IncompleteBody", "Mismatch", "RequestTimeout", "contentMD5"];

/// The codes with which a store itself says that an object is missing.
const NO_OBJECT: [&str; 2] = ["NoSuchKey", "BlobNotFound"];

/// The status of the HTTP response. An item of a batch has none.
fn response_status(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

fn status(error: &Error) -> Option<u16> {
    match error {
        Error::NotFound { .. } => Some(404),
        Error::PermissionDenied { .. } => Some(403),
        Error::Unauthenticated { .. } => Some(401),
        _ => response_status(&error.to_string()),
    }
}

/// The host and port of the request's URL.
fn host(text: &str) -> Option<&str> {
    let request = text.split_once("status code: ")?.0;
    let authority = request.split_once("://")?.1.split(['/', '?', ' ']).next()?;
    authority.rsplit('@').next()
}

/// The first line of an element of an XML body, as all three clouds send it.
fn element(text: &str, tag: &str) -> String {
    let content = text.split_once(tag).unwrap_or_default().1.chars();
    content.take_while(|next| *next != '<' && !next.is_control()).take(ELEMENT_CHARS_MAX).collect()
}

pub(super) fn is_beyond_end(error: &Error) -> bool {
    status(error) == Some(416)
}

/// Whether a conditional write was refused because of the object's state. A 409 alone doesn't say so: it also
/// means a concurrent request, or a container that is being deleted.
pub(super) fn is_failed_condition(error: &Error) -> bool {
    let code = element(&error.to_string(), "<Code>");
    match status(error) {
        Some(304 | 412) => true,
        Some(409) => code.ends_with("AlreadyExists"),
        // S3's response to If-Match on a deleted object.
        Some(404) => matches!(error, Error::Precondition { .. }) && NO_OBJECT.contains(&code.as_str()),
        _ => false,
    }
}

/// `object` is the one that the request needed to exist, if any.
pub(super) fn classify(url: &str, object: Option<&str>, error: &Error) -> StoreError {
    if matches!(error, Error::NotImplemented { .. }) {
        return StoreError::Unconditional(format!("they are switched off for {url}"));
    }

    let text = error.to_string();
    let Some(status) = status(error) else {
        let mut cause: &dyn std::error::Error = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        return StoreError::Unavailable(format!("{url}: {cause}"));
    };

    let code = element(&text, "<Code>");
    let message = element(&text, "<Message>");
    let response =
        format!("{url} responds {status} {code}: {message}").trim_end_matches([' ', ':', '.']).to_owned();

    match (status, code.as_str(), object) {
        (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated", Some(name)) => {
            StoreError::Archived(name.to_owned())
        }
        (_, "NoSuchBucket" | "ContainerNotFound", _) => StoreError::NoBucket(url.to_owned()),
        // Callers give up the records of a missing object, so the store itself must say so: by its code, or
        // inside a successful response. A proxy without a route responds 404 too.
        (404, code, Some(name)) if NO_OBJECT.contains(&code) || response_status(&text).is_none() => {
            StoreError::NotFound(name.to_owned())
        }
        (404, ..) => {
            let host = host(&text).unwrap_or("of the store");
            StoreError::Unavailable(format!(
                "{response}; check the endpoint {host}, which needs virtual_hosted_style_request=true if it \
                 names the bucket"
            ))
        }
        (401 | 403, ..) | (_, "ExpiredToken" | "InvalidToken", _) => StoreError::Denied(response),
        (429 | 503, ..) => StoreError::Throttled(response),
        (501, _, None) => StoreError::Unconditional(response),
        (400 | 405 | 411 | 413 | 501, ..) if !IN_TRANSIT.iter().any(|word| response.contains(word)) => {
            StoreError::Rejected(response)
        }
        _ => StoreError::Unavailable(response),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, body: &str) -> Error {
        let text = format!("GET http://u:hunter2@proxy:80/a?sig=hunter2 status code: {status}: {body}");
        match status {
            404 => Error::NotFound { path: String::new(), source: text.into() },
            _ => Error::AlreadyExists { path: String::new(), source: text.into() },
        }
    }

    #[test]
    fn only_the_stores_code_means_that_something_is_missing() {
        let classified = |object, body| classify("s3://b", object, &response(404, body));
        assert_eq!(classified(Some("a"), "<Code>NoSuchKey<"), StoreError::NotFound("a".to_owned()));
        assert_eq!(classified(None, "<Code>NoSuchBucket<"), StoreError::NoBucket("s3://b".to_owned()));

        for (object, body) in [(Some("a"), "404 page not found"), (None, ""), (None, "<Code>NoSuchKey<")] {
            let StoreError::Unavailable(text) = classified(object, body) else {
                panic!("{body} is believed")
            };
            assert!(text.contains("endpoint proxy:80,") && !text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn a_conflict_is_a_failed_condition_only_by_its_code() {
        assert!(is_failed_condition(&response(412, "")));
        assert!(is_failed_condition(&response(409, "<Code>BlobAlreadyExists<")));
        assert!(!is_failed_condition(&response(409, "<Code>ContainerBeingDeleted<")));
        assert!(!is_failed_condition(&response(409, "<Code>ConditionalRequestConflict<")));
    }

    #[test]
    fn an_error_has_its_type_and_the_stores_message_but_no_credentials() {
        let classified = |status: u16, code: &str| {
            let text = format!(
                "GET /a?sig=hunter2 status code: {status} <Code>{code}</Code><Message>Why.\nId</Message>"
            );
            classify("s3://b", Some("a"), &Error::Generic { store: "S3", source: text.into() })
        };
        assert_eq!(classified(400, "Odd"), StoreError::Rejected("s3://b responds 400 Odd: Why".to_owned()));
        assert_eq!(classified(403, "InvalidObjectState"), StoreError::Archived("a".to_owned()));
        assert!(matches!(classified(400, "BadDigest"), StoreError::Unavailable(_)));
        let in_batch = Error::NotFound { path: String::new(), source: "The blob does not exist".into() };
        assert_eq!(classify("az://c", Some("a"), &in_batch), StoreError::NotFound("a".to_owned()));
    }
}
