//! Converts between frames and messages: the header, then the body in the version that the header names.
//!
//! The catch-all errors of the message structs are wrapped here, and nowhere else. Encoders return a whole
//! frame with its length prefix, while decoders take a frame without it.

use std::cell::Cell;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};

use super::api::{self, Api, ApiKey};
use super::cursor::{Cursor, Malformed};
use super::error_code::ErrorCode;
use super::guard::{FIELDS_PER_ENTRY, GuardedBytes, REQUEST_FIELDS, RESPONSE_FIELDS, Verdict};
use crate::error::WireError;
use crate::frame::PREFIX_LEN;

/// The trait of all requests: an API key, and the type of the response.
pub use kafka_protocol::protocol::Request as KafkaRequest;

/// The initial capacity, so that small messages take one allocation.
const INITIAL_CAPACITY: usize = 256;

thread_local! {
    /// The empty buffer of a small response that was sent, for this thread's next response.
    static SPARE_RESPONSE: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// A request's header, checked against the table of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The key and what is known of it.
    pub api: &'static Api,
    /// The version of the request and of its response.
    pub version: i16,
    /// The client's id for the request, which the response repeats.
    pub correlation_id: i32,
    /// The `client.id`.
    pub client_id: Option<StrBytes>,
}

impl RequestHeader {
    /// The key.
    pub const fn key(&self) -> ApiKey {
        self.api.key
    }
}

/// A request whose header is decoded and whose body is not.
#[derive(Clone, Debug)]
pub struct Request {
    /// The header.
    pub header: RequestHeader,
    /// The body's bytes, shared with the frame.
    pub body: Bytes,
}

impl Request {
    /// Decodes the body as a `T`, whose key must be the header's.
    ///
    /// # Errors
    /// `Malformed` or `TooManyElements`: the connection is to be closed.
    ///
    /// # Panics
    /// When `T` is another key's request: a wrong line in the caller's table.
    pub fn decode<T: KafkaRequest>(&self) -> Result<T, WireError> {
        self.decode_within(usize::MAX)
    }

    /// As [`Request::decode`], but gives up after more fields than so many partitions or other entries need.
    pub fn decode_within<T: KafkaRequest>(&self, entries: usize) -> Result<T, WireError> {
        assert_eq!(T::KEY, self.header.key() as i16, "the handler is for another API key");
        let RequestHeader { api, version, .. } = self.header;
        let fields = entries.saturating_mul(FIELDS_PER_ENTRY).min(REQUEST_FIELDS);
        decode_guarded(api.name, &self.body, version, api.is_flexible(version), fields)
    }
}

/// Decodes the header in front of `frame`, and checks that the key is known and the version in its range.
///
/// # Errors
/// `UnknownKey`, `UnsupportedVersion` and `Malformed`. Some get a response: see [`refuse`](super::refuse);
/// all others close the connection.
pub fn decode_request(frame: Bytes) -> Result<Request, WireError> {
    decode_request_from(frame, |api| api.versions.min)
}

/// As [`decode_request`], with another first version of each key.
#[inline]
pub(super) fn decode_request_from(
    mut frame: Bytes,
    first_version: impl FnOnce(&Api) -> i16,
) -> Result<Request, WireError> {
    const WHAT: &str = "a request header";
    let truncated = || WireError::Malformed { what: WHAT, reason: "shorter than eight bytes".to_owned() };
    let fixed = frame.first_chunk::<8>().ok_or_else(truncated)?;
    let key = i16::from_be_bytes([fixed[0], fixed[1]]);
    let version = i16::from_be_bytes([fixed[2], fixed[3]]);
    let correlation_id = i32::from_be_bytes([fixed[4], fixed[5], fixed[6], fixed[7]]);

    let api = api::find(key).ok_or(WireError::UnknownKey { key })?;
    if version < first_version(api) || version > api.versions.max {
        return Err(WireError::UnsupportedVersion { key, version, correlation_id });
    }

    // The client id has a plain length in flexible versions too.
    let mut cursor = Cursor::new(&frame[fixed.len()..], false);
    let client_id = cursor.string_bytes().map_err(|error| malformed(WHAT, &error))?;
    let client_id = client_id.map(|id| StrBytes::from_utf8(frame.slice_ref(id))).transpose();
    let client_id = client_id.map_err(|error| malformed(WHAT, &error))?;
    cursor.is_flexible = api.is_flexible(version);
    cursor.skip_tagged_fields().map_err(|error| malformed(WHAT, &error))?;

    frame.advance(frame.len() - cursor.rest.len());
    Ok(Request { header: RequestHeader { api, version, correlation_id, client_id }, body: frame })
}

/// Encodes `body` as the response to the request of `header`: a whole frame, length prefix included.
///
/// # Errors
/// `Unwritable` when `body` holds a field that this version lacks.
pub fn encode_response<T>(header: &RequestHeader, body: &T) -> Result<Bytes, WireError>
where
    T: Encodable + HeaderVersion,
{
    let mut out = begin_response(header);
    encode_into(&mut out, header.api.name, header.version, body)?;
    Ok(end_frame(out))
}

/// Starts a frame with a placeholder for the length, and the response header.
pub(super) fn begin_response(header: &RequestHeader) -> BytesMut {
    let mut out = SPARE_RESPONSE.take().unwrap_or_else(|| BytesMut::with_capacity(INITIAL_CAPACITY));
    out.put_i32(0);
    out.put_i32(header.correlation_id);
    if header.api.response_header_version(header.version) >= 1 {
        // No tagged fields.
        out.put_u8(0);
    }
    out
}

/// Drops a response's `frame`, or keeps its memory for the next response if it has never grown.
pub fn recycle_response(mut frame: BytesMut) {
    if frame.capacity() == INITIAL_CAPACITY {
        frame.clear();
        SPARE_RESPONSE.set(Some(frame));
    }
}

/// Sets a frame's length, now that it's known.
pub(super) fn end_frame(out: BytesMut) -> Bytes {
    with_frame_length(out).freeze()
}

/// As [`end_frame`], without the allocation that makes the frame shareable.
pub(super) fn with_frame_length(mut out: BytesMut) -> BytesMut {
    let length = u32::try_from(out.len() - PREFIX_LEN).expect("a message of ours is shorter than 2 GiB");
    out[..PREFIX_LEN].copy_from_slice(&length.to_be_bytes());
    out
}

/// Encodes a request in `version`: a whole frame, length prefix included.
///
/// # Errors
/// `Unwritable` when `body` holds a field that this version lacks, `UnsupportedVersion` for a version that
/// no request of this key has.
pub fn encode_request<T: KafkaRequest>(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    body: &T,
) -> Result<Bytes, WireError> {
    let api = known(T::KEY, version, correlation_id)?;
    let mut out = begin_request(api, version, correlation_id, client_id)?;
    encode_into(&mut out, api.name, version, body)?;
    Ok(end_frame(out))
}

/// Starts a frame with a placeholder for the length, and the request header.
fn begin_request(
    api: &Api,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Result<BytesMut, WireError> {
    let mut header = messages::RequestHeader::default()
        .with_request_api_key(api.key as i16)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id);
    header.client_id = client_id.map(|id| StrBytes::from_string(id.to_owned()));

    let mut out = BytesMut::with_capacity(INITIAL_CAPACITY);
    out.put_i32(0);
    encode_into(&mut out, "a request header", api.request_header_version(version), &header)?;
    Ok(out)
}

/// The correlation id that a response's frame begins with.
pub fn correlation_id(frame: &[u8]) -> Option<i32> {
    frame.first_chunk::<4>().map(|raw| i32::from_be_bytes(*raw))
}

/// Decodes the response to a request of type `T` that was sent in `version`, and its correlation id.
///
/// # Errors
/// `Malformed`, `TooManyElements`, and `UnsupportedVersion` as [`encode_request`].
pub fn decode_response<T: KafkaRequest>(frame: Bytes, version: i16) -> Result<(i32, T::Response), WireError> {
    let (ResponseHeader { api, version, correlation_id }, body) = split_response(T::KEY, frame, version)?;
    Ok((correlation_id, decode_guarded(api.name, &body, version, api.is_flexible(version), RESPONSE_FIELDS)?))
}

struct ResponseHeader {
    api: &'static Api,
    /// The version of the body.
    version: i16,
    correlation_id: i32,
}

/// Decodes the header of a response to a request of `key` and `version`, and returns it with the body.
fn split_response(key: i16, frame: Bytes, version: i16) -> Result<(ResponseHeader, Bytes), WireError> {
    const WHAT: &str = "a response header";
    let truncated = || WireError::Malformed { what: WHAT, reason: "shorter than four bytes".to_owned() };
    let correlation_id = correlation_id(&frame).ok_or_else(truncated)?;
    let api = known(key, version, correlation_id)?;

    let mut guarded = GuardedBytes::new(frame, false, REQUEST_FIELDS);
    messages::ResponseHeader::decode(&mut guarded, api.response_header_version(version))
        .map_err(|error| malformed(WHAT, &error))?;
    let body = guarded.into_rest();

    // A broker that doesn't know our version of ApiVersions responds in version 0 (KIP-511), as does a
    // listener that requires TLS.
    let is_rejected = api.key == ApiKey::ApiVersions
        && matches!(
            error_code_in_front(&body),
            Some(ErrorCode::UNSUPPORTED_VERSION | ErrorCode::SASL_AUTHENTICATION_FAILED)
        );
    let version = if is_rejected { 0 } else { version };
    Ok((ResponseHeader { api, version, correlation_id }, body))
}

fn error_code_in_front(body: &[u8]) -> Option<ErrorCode> {
    body.first_chunk::<2>().map(|raw| ErrorCode::new(i16::from_be_bytes(*raw)))
}

fn known(key: i16, version: i16, correlation_id: i32) -> Result<&'static Api, WireError> {
    let api = api::find(key).ok_or(WireError::UnknownKey { key })?;
    if api.versions.contains(version) {
        Ok(api)
    } else {
        Err(WireError::UnsupportedVersion { key, version, correlation_id })
    }
}

/// Decodes a struct that stands alone, without a header: the bytes inside JoinGroup and SyncGroup, for
/// instance. `flexible` says whether this version has compact lengths.
///
/// # Errors
/// `Malformed` and `TooManyElements`.
pub fn decode_body<T: Decodable>(
    what: &'static str,
    bytes: &Bytes,
    version: i16,
    flexible: bool,
) -> Result<T, WireError> {
    decode_guarded(what, bytes, version, flexible, REQUEST_FIELDS)
}

/// Encodes a struct that stands alone, without a header.
///
/// # Errors
/// `Unwritable`.
pub fn encode_body<T: Encodable>(what: &'static str, version: i16, body: &T) -> Result<Bytes, WireError> {
    let mut out = BytesMut::new();
    encode_into(&mut out, what, version, body)?;
    Ok(out.freeze())
}

/// Crates share the copies of a generic function that is never inlined, so each encoder is compiled once.
#[inline(never)]
pub(super) fn encode_into<T: Encodable>(
    out: &mut BytesMut,
    what: &'static str,
    version: i16,
    body: &T,
) -> Result<(), WireError> {
    body.encode(out, version).map_err(|error| WireError::Unwritable {
        what,
        version,
        reason: error.to_string(),
    })
}

/// Trailing bytes are ignored, as in Kafka. Crates share its copies, like those of [`encode_into`].
#[inline(never)]
fn decode_guarded<T: Decodable>(
    what: &'static str,
    bytes: &Bytes,
    version: i16,
    flexible: bool,
    fields: usize,
) -> Result<T, WireError> {
    let mut guarded = GuardedBytes::new(bytes.clone(), flexible, fields);
    let decoded = T::decode(&mut guarded, version).map_err(|error| malformed(what, &error));

    // The guard caps every number that could be a false array length, for which the decoder would reserve
    // memory. A false length makes the decoding fail. So `Altered` with success means that only plain
    // integers were capped, and a second pass without caps safely reads their true values.
    match (guarded.verdict(), decoded) {
        (Verdict::Excessive, _) => Err(WireError::TooManyElements { what }),
        (Verdict::Altered, Ok(_)) => T::decode(&mut GuardedBytes::trusted(bytes.clone(), fields), version)
            .map_err(|error| malformed(what, &error)),
        (_, decoded) => decoded,
    }
}

impl Malformed {
    pub(super) fn within(self, what: &'static str) -> WireError {
        match self {
            Self::TooManyElements => WireError::TooManyElements { what },
            _ => malformed(what, &self),
        }
    }
}

pub(super) fn malformed(what: &'static str, error: &impl std::fmt::Display) -> WireError {
    WireError::Malformed { what, reason: error.to_string().trim_end().to_owned() }
}
