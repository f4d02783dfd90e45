//! ApiVersions: the served keys and versions (KIP-35, KIP-511), and the enabled features (KIP-584).

use loggos_control::links::{PADDING_BYTES, PADDING_TAG};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::given_offsets::VERBATIM_TAG;
use loggos_protocol::kafka::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use loggos_protocol::kafka::messages::{ApiVersionsRequest, ApiVersionsResponse};

use super::{RequestContext, names};
use crate::features::{Feature, SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION};

/// The first version with features, and with the client's name.
const FEATURES: i16 = 3;

/// Kafka's features with their levels here, and what holds each back during a rolling upgrade.
pub(super) const FEATURE_LEVELS: [(&str, i16, Option<Feature>); 5] = [
    ("eligible.leader.replicas.version", 1, None),
    ("group.version", 1, None),
    (SHARE_VERSION, 2, Some(Feature::GroupTypes)),
    (STREAMS_VERSION, 1, Some(Feature::GroupTypes)),
    (TRANSACTION_VERSION, 2, Some(Feature::Transactions)),
];

pub(super) fn handle(context: &RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let is_unnamed = request.client_software_name.is_empty() || request.client_software_version.is_empty();
    if context.version() >= FEATURES && is_unnamed {
        return ApiVersionsResponse::default().with_error_code(ErrorCode::INVALID_REQUEST.raw());
    }

    context.connection.client.set_software(&request.client_software_name, &request.client_software_version);
    context.departed.subscribe(&request.client_software_name, &context.connection.knows_silent);

    let hidden = super::telemetry::hidden_apis(context, &request);
    let offered = super::served().filter(|api| !hidden.contains(&api.key));
    let keys = offered.map(|api| {
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(api.advertised_min)
            .with_max_version(api.versions.max)
    });
    let mut response = ApiVersionsResponse::default().with_api_keys(keys.collect());
    // Repeating the tag says that a topic with given offsets accepts a source's batches unchanged.
    if request.unknown_tagged_fields.contains_key(&VERBATIM_TAG) {
        response.unknown_tagged_fields.insert(VERBATIM_TAG, Default::default());
    }
    // Another broker probes the link in both directions.
    if let Some(padding) = request.unknown_tagged_fields.get(&PADDING_TAG) {
        response.unknown_tagged_fields.insert(PADDING_TAG, padding.slice(..padding.len().min(PADDING_BYTES)));
    }
    if context.version() < FEATURES {
        return response.with_finalized_features_epoch(-1);
    }

    let transactions = context.transactions.is_enabled();
    let groups = context.admin.is_offered(Feature::GroupTypes);
    let features = FEATURE_LEVELS.map(|(name, level, gate)| match gate {
        Some(Feature::Transactions) => (name, level, transactions),
        _ => (name, level, gate.is_none() || groups),
    });
    let supported = features.iter().map(|(name, level, _)| {
        SupportedFeatureKey::default()
            .with_name(names::text(name))
            .with_min_version(1)
            .with_max_version(*level)
    });
    let finalized = features.iter().filter(|(.., is_finalized)| *is_finalized).map(|(name, level, _)| {
        FinalizedFeatureKey::default()
            .with_name(names::text(name))
            .with_min_version_level(*level)
            .with_max_version_level(*level)
    });

    // Clients take the features with the highest epoch, so each gate that opens raises the epoch by one.
    response
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(i64::from(transactions) + i64::from(groups))
}
