//! Checks who responds at a remembered address, which may have a new owner. Pure.

use bytes::Bytes;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::{MetadataRequest, MetadataResponse};
use loggos_protocol::kafka::{PrivateTag, StrBytes};

const TAG: i32 = PrivateTag::Responder as i32;

/// The broker that a connection is meant for.
#[derive(Clone, Debug)]
pub struct Responder {
    cluster_id: String,
    broker: Option<BrokerId>,
}

impl Responder {
    /// This broker of the cluster. Without an id it is any of them, as at a bootstrap address.
    pub const fn new(cluster_id: String, broker: Option<BrokerId>) -> Self {
        Self { cluster_id, broker }
    }

    /// The request whose response shows who responds.
    pub(super) fn request() -> MetadataRequest {
        let mut request = MetadataRequest::default().with_topics(Some(Vec::new()));
        request.unknown_tagged_fields.insert(TAG, Bytes::new());
        request
    }

    /// Whether `response` is from this broker. Kafka and older brokers don't tell their id, and so are never
    /// taken for a particular one.
    pub(super) fn has_sent(&self, response: &MetadataResponse) -> bool {
        let id = response.unknown_tagged_fields.get(&TAG).map(|id| &id[..]);
        response.cluster_id.as_ref().map(StrBytes::as_str) == Some(self.cluster_id.as_str())
            && self.broker.is_none_or(|broker| id == Some(&broker.raw().to_be_bytes()[..]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_another_cluster_nor_another_broker_passes() {
        let response = |cluster_id: &'static str, broker: Option<i32>| {
            let mut response =
                MetadataResponse::default().with_cluster_id(Some(StrBytes::from_static_str(cluster_id)));
            if let Some(id) = broker {
                response.unknown_tagged_fields.insert(TAG, id.to_be_bytes().to_vec().into());
            }
            response
        };
        let responses = [
            response("ours", Some(7)),
            response("ours", Some(8)),
            response("ours", None),
            response("other", Some(7)),
        ];
        let passing = |broker| {
            let expected = Responder::new("ours".to_owned(), broker);
            responses.each_ref().map(|response| expected.has_sent(response))
        };

        assert_eq!(passing(Some(BrokerId::new(7))), [true, false, false, false]);
        assert_eq!(passing(None), [true, true, true, false]);
    }
}
