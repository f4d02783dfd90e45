//! ApiVersions: what is served, in which versions (KIP-35, KIP-511), and which features are on (KIP-584).

use loggos_protocol::kafka::api;
use loggos_protocol::kafka::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use loggos_protocol::kafka::messages::{ApiVersionsRequest, ApiVersionsResponse};

use super::{Context, SERVED, names};
use crate::facts::clients::Client;
use crate::features::TRANSACTION_VERSION;

/// The first version that tells features.
const FEATURES: i16 = 3;
/// KIP-848's groups: clients and tools look for it.
const GROUP_VERSION: &str = "group.version";

pub(super) fn handle(
    client: &Client,
    context: &Context,
    version: i16,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    client.set_software(&request.client_software_name, &request.client_software_version);
    let offered = SERVED.iter().filter(|key| super::telemetry::is_offered(context, &request, **key));
    let keys = offered.filter_map(|key| api::of(*key)).map(|api| {
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(api.advertised_min)
            .with_max_version(api.versions.max)
    });
    let answer = ApiVersionsResponse::default().with_api_keys(keys.collect());
    if version < FEATURES {
        return answer.with_finalized_features_epoch(-1);
    }
    let transactions = context.transactions.is_enabled();
    let features = [(GROUP_VERSION, 1, true), (TRANSACTION_VERSION, 2, transactions)];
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
    answer
        .with_supported_features(supported.collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(i64::from(transactions))
}
