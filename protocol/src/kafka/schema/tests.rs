//! Tests against frames that Java's client encoded, and against `kafka-protocol` for messages that both know.

use bytes::Bytes;
use kafka_protocol::messages as theirs;
use uuid::Uuid;

use crate::kafka::messages::WriteTxnMarkersRequest;
use crate::kafka::{
    Decodable, Encodable, decode_request, decode_response, encode_body, encode_request, encode_response,
};

const REQUEST_1: &[u8] = include_bytes!("../../../tests/golden/kafka-27-v01-request.bin");
const REQUEST_2: &[u8] = include_bytes!("../../../tests/golden/kafka-27-v02-request.bin");
const RESPONSE_2: &[u8] = include_bytes!("../../../tests/golden/kafka-27-v02-response.bin");

#[test]
fn write_txn_markers_2_matches_java_and_is_rejected_when_truncated() {
    let decode = |frame: &'static [u8]| decode_request(frame.into())?.decode::<WriteTxnMarkersRequest>();
    let request = decode(REQUEST_2).unwrap();
    assert_eq!(request.markers.iter().map(|marker| marker.transaction_version).collect::<Vec<_>>(), [2, 1]);
    assert_eq!(request.markers[1].coordinator_epoch, 4);
    assert_eq!(encode_request(2, 9, Some("java"), &request).unwrap()[4..], *REQUEST_2);
    assert_eq!(encode_request(1, 9, Some("java"), &request).unwrap()[4..], *REQUEST_1);
    assert!((0..REQUEST_2.len()).all(|len| decode(&REQUEST_2[..len]).is_err()));

    let (_, response) = decode_response::<WriteTxnMarkersRequest>(RESPONSE_2.into(), 2).unwrap();
    assert_eq!(response.markers[1].topics[0].partitions[1].error_code, 47);
    let header = decode_request(REQUEST_2.into()).unwrap().header;
    assert_eq!(encode_response(&header, &response).unwrap()[4..], *RESPONSE_2);
}

#[test]
fn a_huge_array_length_is_rejected() {
    let mut body = Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0]);
    assert!(WriteTxnMarkersRequest::decode(&mut body, 2).is_err());
}

#[allow(dead_code)]
mod ours {
    use kafka_protocol::messages::TopicName;
    use uuid::Uuid;

    crate::kafka::schema::message! {
        versions 0..=4, flexible 3..;

        /// Has tagged fields. The features, under tags 0 and 2, are left unknown.
        struct ApiVersionsResponse {
            error_code / with_error_code: i16, 0..;
            api_keys / with_api_keys: Vec<ApiVersion>, 0..;
            throttle_time_ms / with_throttle_time_ms: i32, 1..;
            features_epoch / with_features_epoch: i64 = -1, 3.., tag: 1, ignorable: true;
            zk_migration_ready / with_zk_migration_ready: bool, 3.., tag: 3, ignorable: true;
        }

        /// A nested struct.
        struct ApiVersion {
            api_key / with_api_key: i16, 0..;
            min_version / with_min_version: i16, 0..;
            max_version / with_max_version: i16, 0..;
        }
    }

    crate::kafka::schema::message! {
        versions 4..=13, flexible 9..;

        /// Has a nullable array, and a field that was removed.
        struct MetadataRequest {
            topics / with_topics: Option<Vec<MetadataRequestTopic>>, 0..;
            auto_create / with_auto_create: bool = true, 4..;
            cluster_operations / with_cluster_operations: bool, 8..=10;
            topic_operations / with_topic_operations: bool, 8..;
        }

        /// Has an id and a nullable string.
        struct MetadataRequestTopic {
            topic_id / with_topic_id: Uuid, 10.., ignorable: true;
            name / with_name: Option<TopicName>, 0..;
        }
    }
}

/// Decodes what `kafka-protocol` encodes, and checks that it encodes to the same bytes.
fn round_trip<T: Decodable + Encodable>(message: &impl Encodable, version: i16) -> T {
    let bytes = encode_body("theirs", version, message).unwrap();
    let decoded = T::decode(&mut bytes.clone(), version).unwrap();
    assert_eq!(encode_body("ours", version, &decoded).unwrap(), bytes, "version {version}");
    assert_eq!(decoded.compute_size(version).unwrap(), bytes.len());
    decoded
}

#[test]
fn tagged_fields_and_defaults_match_kafka_protocol() {
    use theirs::api_versions_response::{ApiVersion, FinalizedFeatureKey};
    let plain = theirs::ApiVersionsResponse::default().with_api_keys(vec![ApiVersion::default(); 200]);
    for version in 0..=4 {
        assert_eq!(round_trip::<ours::ApiVersionsResponse>(&plain, version).features_epoch, -1);
    }
    let tagged = plain
        .with_finalized_features_epoch(5)
        .with_finalized_features(vec![FinalizedFeatureKey::default()])
        .with_zk_migration_ready(true);
    let decoded: ours::ApiVersionsResponse = round_trip(&tagged, 3);
    assert_eq!((decoded.features_epoch, decoded.zk_migration_ready), (5, true));
    assert!(decoded.unknown_tagged_fields.keys().eq(&[2]));
}

#[test]
fn nulls_and_version_ranges_match_kafka_protocol() {
    let topic = theirs::metadata_request::MetadataRequestTopic::default().with_topic_id(Uuid::from_u128(7));
    let named = topic.clone().with_name(Some(theirs::TopicName("t".into())));
    for topics in [None, Some(vec![named, topic.with_name(None)])] {
        for version in 4..=13 {
            let request = theirs::MetadataRequest::default().with_topics(topics.clone());
            assert_eq!(
                round_trip::<ours::MetadataRequest>(&request, version).topics.is_some(),
                topics.is_some()
            );
        }
    }
    let request = ours::MetadataRequest::default().with_cluster_operations(true);
    assert_eq!(
        [7, 8, 10, 11, 14].map(|version| request.compute_size(version).is_ok()),
        [false, true, true, false, false]
    );
}
