//! Names the cause of a failed request. `object_store` gives the status only as text, and that text also has
//! the request's URL and the response's body, which may hold credentials. Pure.

use object_store::Error;

use crate::store::StoreError;

/// The longest part of a response that is repeated.
const CODE_BYTES_MAX: usize = 64;

fn status(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// The `Code` of an XML body, as all three clouds send it.
fn code(text: &str) -> Option<&str> {
    let code = text.split_once("<Code>")?.1.split_once('<')?.0;
    (code.len() <= CODE_BYTES_MAX && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}

pub(super) fn is_beyond_end(error: &Error) -> bool {
    status(&error.to_string()) == Some(416)
}

/// `object` is the one that the request needed to exist, if any.
pub(super) fn classify(url: &str, object: Option<&str>, error: &Error) -> StoreError {
    if matches!(error, Error::NotImplemented { .. }) {
        return StoreError::Unconditional(format!("they are switched off for {url}"));
    }
    let text = error.to_string();
    let Some(status) = status(&text) else {
        let mut cause: &dyn std::error::Error = error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        return StoreError::Unavailable(format!("{url}: {cause}"));
    };
    let code = code(&text).unwrap_or_default();
    let response = format!("{url} responds {status} {code}").trim_end().to_owned();
    match (status, code, object) {
        (_, "NoSuchBucket" | "ContainerNotFound", _) | (404, _, None) => StoreError::NoBucket(url.to_owned()),
        (404, _, Some(name)) => StoreError::NotFound(name.to_owned()),
        (401 | 403, ..) | (_, "ExpiredToken" | "InvalidToken", _) => StoreError::Denied(response),
        (429 | 503, ..) => StoreError::Throttled(response),
        (501, _, None) => StoreError::Unconditional(response),
        _ => StoreError::Unavailable(response),
    }
}
