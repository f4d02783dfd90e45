//! Names the cause of a failed request. `object_store` gives most statuses only as text, which also has
//! the request's URL and the response's body, which may hold credentials. Pure.

use object_store::Error;

use crate::store::StoreError;

/// The longest part of a response that is repeated.
const ELEMENT_CHARS_MAX: usize = 200;
/// With status 400, these words mean that the request was corrupted or delayed in transit.
const IN_TRANSIT: [&str; 5] = ["BadDigest", "IncompleteBody", "Mismatch", "RequestTimeout", "contentMD5"];

fn status(error: &Error) -> Option<u16> {
    match error {
        Error::NotFound { .. } => Some(404),
        Error::PermissionDenied { .. } => Some(403),
        Error::Unauthenticated { .. } => Some(401),
        _ => error.to_string().split_once("status code: ")?.1.get(..3)?.parse().ok(),
    }
}

/// The first line of an element of an XML body, as all three clouds send it.
fn element(text: &str, tag: &str) -> String {
    let content = text.split_once(tag).unwrap_or_default().1.chars();
    content.take_while(|next| *next != '<' && !next.is_control()).take(ELEMENT_CHARS_MAX).collect()
}

pub(super) fn is_beyond_end(error: &Error) -> bool {
    status(error) == Some(416)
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
    let (code, message) = (element(&text, "<Code>"), element(&text, "<Message>"));
    let response =
        format!("{url} responds {status} {code}: {message}").trim_end_matches([' ', ':', '.']).to_owned();
    match (status, code.as_str(), object) {
        (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated", Some(name)) => {
            StoreError::Archived(name.to_owned())
        }
        (_, "NoSuchBucket" | "ContainerNotFound", _) | (404, _, None) => StoreError::NoBucket(url.to_owned()),
        (404, _, Some(name)) => StoreError::NotFound(name.to_owned()),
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
