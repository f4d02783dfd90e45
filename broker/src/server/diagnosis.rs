//! Builds the messages that explain why a connection was rejected: another protocol than Kafka's, an
//! unsupported version, an oversized frame or a failed login.

use bytes::{Bytes, BytesMut};
use loggos_protocol::error::WireError;
use loggos_protocol::frame::{FrameError, PREFIX_LEN, put_frame};
use loggos_protocol::kafka::{ApiKey, ErrorCode, RequestHeader, api};
use loggos_trust::sasl::Mechanism;

use crate::rejection_log::{ClientRejection, RejectionKind};

/// The first bytes of HTTP requests.
const METHODS: [&[u8]; 9] = [b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI "];

/// Detects another protocol than Kafka's by the first bytes of a connection.
pub(super) fn foreign(first: &[u8]) -> Option<ClientRejection> {
    let first = first.first_chunk::<PREFIX_LEN>()?;
    let other = |what: &str, remedy: &str| Some(ClientRejection::new(RejectionKind::Protocol, what, remedy));

    if METHODS.contains(&first.as_slice()) {
        return other("it speaks HTTP", "this port is Kafka's; metrics and health are at --http-listen");
    }
    if first == b"PROX" || first == b"\r\n\r\n" {
        return other("it sends a PROXY header", "let the load balancer pass connections on as they are");
    }
    if first.iter().all(|byte| byte.is_ascii_graphic()) {
        let text = String::from_utf8_lossy(first);
        return other(&format!("it begins with '{text}'"), "this port speaks Kafka's protocol alone");
    }
    None
}

/// Explains an oversized or negative frame length.
pub(super) fn frame(error: &FrameError) -> ClientRejection {
    match error {
        FrameError::Oversize { .. } => {
            let remedy = "let it send smaller ones (max.request.size, batch.size), or raise --set \
                          socket.request.max.bytes";
            ClientRejection::new(RejectionKind::Size, format_args!("{error}"), remedy)
        }
        FrameError::Negative { .. } => ClientRejection::new(
            RejectionKind::Protocol,
            format_args!("{error}"),
            "this port speaks Kafka's protocol alone",
        ),
    }
}

/// Explains a request that can't be decoded or isn't served.
pub(super) fn request(frame: &[u8], error: &WireError) -> ClientRejection {
    if is_zookeeper(frame) {
        let remedy = "this port is Kafka's, the coordinator's is at --coordinator-listen";
        return ClientRejection::new(RejectionKind::Protocol, "it speaks ZooKeeper's protocol", remedy);
    }

    match error {
        WireError::UnknownKey { key } => {
            let name =
                ApiKey::try_from(*key).map_or_else(|_| format!("API key {key}"), |key| format!("{key:?}"));
            let remedy = "let it use what ApiVersions offers";
            ClientRejection::new(
                RejectionKind::Request,
                format_args!("it requests {name}, which isn't served"),
                remedy,
            )
        }
        WireError::UnsupportedVersion { key, version, .. } => {
            let Some(api) = api::find(*key) else { return malformed(error) };
            let min = api.advertised_min;
            let max = api.versions.max;
            let what = format!("it requests {} in version {version}, served are {min} to {max}", api.name);
            let remedy = if *version < min {
                "update the client"
            } else {
                "let it negotiate versions (api.version.request), or configure an older one"
            };
            ClientRejection::new(RejectionKind::Version, what, remedy)
        }
        error => malformed(error),
    }
}

fn malformed(error: &WireError) -> ClientRejection {
    ClientRejection::new(RejectionKind::Request, error, "no client that follows the protocol sends that")
}

/// Explains a frame that is too large for an unauthenticated client.
pub(super) fn frame_before_login(error: &FrameError) -> ClientRejection {
    let remedy = "check its security.protocol, or for a large token raise sasl.server.max.receive.size";
    ClientRejection::new(RejectionKind::Size, format_args!("before a login, {error}"), remedy)
}

/// The response to a first request in plaintext where TLS is required: an error code and an empty list. The
/// response makes clients report a failed authentication instead of reconnecting silently. Some clients parse
/// a failed ApiVersions as version 0 and others in the requested version; the trailing zeros are valid in
/// both.
pub(super) fn tls_required(header: &RequestHeader) -> Option<Bytes> {
    let mut response = BytesMut::new();
    let zeros = match (header.key(), header.version) {
        (ApiKey::ApiVersions, 1..=2) => 8,
        (ApiKey::ApiVersions, 3..) => 6,
        _ => 4,
    };
    let code = ErrorCode::SASL_AUTHENTICATION_FAILED.raw().to_be_bytes();
    put_frame(&mut response, &[&header.correlation_id.to_be_bytes()[..], &code, &[0; 8][..zeros]].concat());

    matches!(header.key(), ApiKey::ApiVersions | ApiKey::SaslHandshake).then(|| response.freeze())
}

/// The error message for a failed login. It doesn't reveal whether the user exists.
pub(super) fn failed_login(code: ErrorCode, mechanism: Option<Mechanism>) -> &'static str {
    match (code, mechanism) {
        (ErrorCode::ILLEGAL_SASL_STATE, _) => "SaslAuthenticate must follow a SaslHandshake",
        (_, Some(Mechanism::OAuthBearer)) => {
            "Authentication failed: invalid_token; the broker's log says why"
        }
        _ => "Authentication failed: Invalid username or password",
    }
}

/// Whether a frame is ZooKeeper's connect request: version 0, zxid, timeout, session, 16-byte password.
pub(super) fn is_zookeeper(frame: &[u8]) -> bool {
    (44..=45).contains(&frame.len()) && frame[..4] == [0; 4] && frame[24..28] == [0, 0, 0, 16]
}

/// Reads the `client.id` from a raw frame, without decoding the request header.
pub(super) fn client_id(frame: &[u8]) -> Option<&str> {
    let length = i16::from_be_bytes(*frame.get(8..)?.first_chunk()?);
    std::str::from_utf8(frame.get(10..)?.get(..usize::try_from(length).ok()?)?).ok()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::decode_request;

    use super::*;

    fn diagnose(frame: &[u8]) -> ClientRejection {
        let error = decode_request(Bytes::copy_from_slice(frame)).expect_err("it isn't served");
        request(frame, &error)
    }

    #[test]
    fn other_protocols_are_detected_by_their_first_bytes() {
        let kind = |first: &[u8]| foreign(first).map(|reason| reason.kind);

        assert_eq!(kind(b"GET / HTTP/1.1"), Some(RejectionKind::Protocol));
        assert_eq!(kind(b"ruok"), Some(RejectionKind::Protocol));
        assert_eq!(kind(b"\r\n\r\n\0\r\nQUIT\n"), Some(RejectionKind::Protocol));
        assert_eq!(kind(&[0, 0, 0, 30, 0, 18]), None);
        assert_eq!(kind(&[6, 0x3f, 0xff, 0xff]), None, "100 MB are a request");
        assert_eq!(kind(&[0x16]), None);
    }

    #[test]
    fn a_request_is_named_with_what_is_served_instead() {
        let new = diagnose(&[0, 19, 0, 99, 0, 0, 0, 1, 0, 2, b'g', b'o']);
        assert_eq!(new.kind, RejectionKind::Version);
        assert!(new.text.contains("CreateTopics in version 99, served are 0 to"), "{}", new.text);
        let unserved = |key| request(&[], &WireError::UnknownKey { key });

        assert!(unserved(76).text.contains("ShareGroupHeartbeat"));
        let mut zookeeper = vec![0; 45];
        zookeeper[27] = 16;
        assert!(diagnose(&zookeeper).text.contains("ZooKeeper"));
    }

    #[test]
    fn a_client_is_named_as_far_as_its_bytes_go() {
        let frame = [0, 19, 0, 0, 0, 0, 0, 1, 0, 2, b'g', b'o'];
        assert_eq!(client_id(&frame), Some("go"));
        assert!((0..12).all(|len| client_id(&frame[..len]).is_none()));
        assert_eq!(client_id(&[0, 19, 0, 0, 0, 0, 0, 1, 0xff, 0xff]), None);
    }
}
