//! A request in an unsupported version closes the connection, as in Kafka. The exception is ApiVersions: a
//! client sends its newest version, and learns from the error, always in version 0, which one to use instead
//! (KIP-511).

use bytes::{BufMut, Bytes, BytesMut};

use super::api::{self, ApiKey};
use super::codec::end_frame;
use super::error_code::ErrorCode;
use crate::error::WireError;

/// The response to a request that `decode_request` rejected with `error`; `None` if the connection must be
/// closed instead.
pub fn refuse(_frame: &Bytes, error: &WireError) -> Option<Bytes> {
    let WireError::UnsupportedVersion { key, correlation_id, .. } = *error else { return None };
    (key == ApiKey::ApiVersions as i16).then(|| reject_api_versions(correlation_id))
}

/// Version 0: the code, and the one key whose range the client needs now.
fn reject_api_versions(correlation_id: i32) -> Bytes {
    let known = api::of(ApiKey::ApiVersions).expect("ApiVersions is in the table");
    let mut out = BytesMut::with_capacity(24);
    out.put_i32(0);
    out.put_i32(correlation_id);
    out.put_i16(ErrorCode::UNSUPPORTED_VERSION.raw());
    out.put_i32(1);
    out.put_i16(ApiKey::ApiVersions as i16);
    out.put_i16(known.versions.min);
    out.put_i16(known.versions.max);
    end_frame(out)
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;
    use crate::kafka::codec::{decode_request, decode_response};
    use crate::kafka::messages::ApiVersionsRequest;

    #[test]
    fn an_unknown_version_of_api_versions_gets_a_response_in_version_0() {
        let frame = Bytes::from_static(&[0, 18, 0, 99, 0, 0, 0, 7, 0, 0]);
        let error = decode_request(frame.clone()).expect_err("there is no version 99");
        let mut reply = refuse(&frame, &error).expect("ApiVersions always gets a response");
        reply.advance(4);
        let (correlation_id, response) =
            decode_response::<ApiVersionsRequest>(reply, 4).expect("a client in version 4 understands");
        assert_eq!((correlation_id, response.error_code), (7, 35));
        assert_eq!(response.api_keys[0].max_version, 4);
    }

    #[test]
    fn everything_else_closes_the_connection() {
        let frame = Bytes::from_static(&[0, 1, 0, 99, 0, 0, 0, 7]);
        let error = decode_request(frame.clone()).expect_err("there is no Fetch 99");
        assert_eq!(refuse(&frame, &error), None);
        assert_eq!(refuse(&frame, &WireError::UnknownKey { key: 4 }), None);
    }
}
