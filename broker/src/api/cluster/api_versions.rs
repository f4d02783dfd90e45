//! ApiVersions: the served keys and versions (KIP-35, KIP-511), and the enabled features (KIP-584).

use loggos_control::links::{PADDING_BYTES, PADDING_TAG};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::given_offsets::VERBATIM_TAG;
use loggos_protocol::kafka::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use loggos_protocol::kafka::messages::{ApiVersionsRequest, ApiVersionsResponse};

use crate::api::{RequestContext, names};
use crate::features::{SHARE_VERSION, STREAMS_VERSION, TRANSACTION_VERSION};

/// The first version with features, and with the client's software name.
const FEATURES: i16 = 3;

/// Kafka's feature flags with the levels at which Loggos runs them. All are finalized.
pub(super) const FEATURE_LEVELS: [(&str, i16); 5] = [
    ("eligible.leader.replicas.version", 1),
    ("group.version", 1),
    (SHARE_VERSION, 2),
    (STREAMS_VERSION, 1),
    (TRANSACTION_VERSION, 2),
];
/// The epoch of the finalized features. Clients use the features with the highest epoch, so a change
/// of [`FEATURE_LEVELS`] needs a higher one.
const FEATURES_EPOCH: i64 = 2;

pub(crate) fn handle(context: &RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let is_unnamed = request.client_software_name.is_empty() || request.client_software_version.is_empty();
    if context.version() >= FEATURES && is_unnamed {
        return ApiVersionsResponse::default().with_error_code(ErrorCode::INVALID_REQUEST.raw());
    }

    context.connection.client.set_software(&request.client_software_name, &request.client_software_version);
    context.departed.subscribe(&request.client_software_name, &context.connection.knows_silent);

    let hidden = crate::api::admin::telemetry::hidden_apis(context, &request);
    let offered = crate::api::served().filter(|api| !hidden.contains(&api.key));
    let keys = offered.map(|api| {
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(api.advertised_min)
            .with_max_version(api.versions.max)
    });
    let mut response = ApiVersionsResponse::default().with_api_keys(keys.collect());
    // Loggos's mirroring tool asks with this tag whether the broker can append a source cluster's batches
    // unchanged, to a topic that takes its offsets from the producer. Echoing the tag means yes.
    if request.unknown_tagged_fields.contains_key(&VERBATIM_TAG) {
        response.unknown_tagged_fields.insert(VERBATIM_TAG, Default::default());
    }
    // Another broker tests the network path to this broker by padding its request to a full-size packet. Echo
    // the padding, so that the test covers both directions.
    if let Some(padding) = request.unknown_tagged_fields.get(&PADDING_TAG) {
        response.unknown_tagged_fields.insert(PADDING_TAG, padding.slice(..padding.len().min(PADDING_BYTES)));
    }
    if context.version() < FEATURES {
        return response.with_finalized_features_epoch(-1);
    }

    let supported = FEATURE_LEVELS.iter().map(|(name, level)| {
        SupportedFeatureKey::default()
            .with_name(names::text(name))
            .with_min_version(1)
            .with_max_version(*level)
    });
    let finalized = FEATURE_LEVELS.iter().map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(names::text(name))
            .with_min_version_level(*level)
            .with_max_version_level(*level)
    });

    response
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(FEATURES_EPOCH)
}
