//! UpdateFeatures (KIP-584). A feature reaches its level once all brokers support it, and stays there. So an
//! upgrade succeeds or names the broker that holds it back, and a downgrade is rejected.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::update_features_request::FeatureUpdateKey;
use loggos_protocol::kafka::messages::update_features_response::UpdatableFeatureResult;
use loggos_protocol::kafka::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use super::RequestContext;
use super::api_versions::FEATURE_LEVELS;
use super::audit::{Audited, failure};
use super::results::WithError;
use crate::controller::{AdminError, FeatureError};
use crate::features::Feature;

impl Audited for UpdateFeaturesRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }
        self.feature_updates
            .iter()
            .map(|update| format!("set feature {} to {}", update.feature, update.max_version_level))
            .collect()
    }

    fn errors(response: &UpdateFeaturesResponse) -> Vec<String> {
        failure("request", response.error_code).into_iter().collect()
    }
}

pub(super) async fn handle(
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let response = UpdateFeaturesResponse::from_result(update(context, &request).await);
    if response.error_code != 0 {
        return response;
    }

    let results = request.feature_updates.into_iter().map(|update| {
        UpdatableFeatureResult::default().with_feature(update.feature).with_error_message(None)
    });
    response.with_results(results.collect())
}

async fn update(context: &RequestContext, request: &UpdateFeaturesRequest) -> Result<(), AdminError> {
    let gates = request.feature_updates.iter().map(gate_of).collect::<Result<Vec<_>, _>>()?;
    for (.., gate) in FEATURE_LEVELS {
        if !gates.contains(&gate) {
            continue;
        }
        let Some(gate) = gate else { continue };

        let outcome = if request.validate_only {
            context.admin.check_support(&context.metadata.view(), gate).await
        } else {
            context.admin.require(gate).await
        };
        outcome.map_err(|error| match error {
            FeatureError::Registry(error) => error.into(),
            unsupported => AdminError::new(ErrorCode::INVALID_UPDATE_VERSION, unsupported.to_string()),
        })?;
    }
    Ok(())
}

/// Validates an update, and returns what it waits for.
fn gate_of(update: &FeatureUpdateKey) -> Result<Option<Feature>, AdminError> {
    let name = update.feature.as_str();
    let requested = update.max_version_level;
    let problem = match FEATURE_LEVELS.iter().find(|(known, ..)| *known == name) {
        Some((_, level, gate)) if *level == requested => return Ok(*gate),
        Some((_, level, _)) => format!("Loggos runs this feature only at level {level}."),
        None => "Loggos does not have this feature.".to_owned(),
    };
    let message = format!("Invalid update version {requested} for feature {name:.100}. {problem}");
    Err(AdminError::new(ErrorCode::INVALID_UPDATE_VERSION, message))
}
