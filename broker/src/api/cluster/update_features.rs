//! UpdateFeatures (KIP-584). Loggos runs each feature at one fixed level. A request for that level succeeds
//! without changing anything, and a request for any other level is rejected.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::update_features_request::FeatureUpdateKey;
use loggos_protocol::kafka::messages::update_features_response::UpdatableFeatureResult;
use loggos_protocol::kafka::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

use super::api_versions::FEATURE_LEVELS;
use crate::api::RequestContext;
use crate::api::admin::audit::{AuditedRequest, failure};
use crate::api::results::WithError;
use crate::controller::AdminError;

impl AuditedRequest for UpdateFeaturesRequest {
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

pub(crate) fn handle(_: &RequestContext, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    let response = UpdateFeaturesResponse::from_result(request.feature_updates.iter().try_for_each(check));
    if response.error_code != 0 {
        return response;
    }

    let results = request.feature_updates.into_iter().map(|update| {
        UpdatableFeatureResult::default().with_feature(update.feature).with_error_message(None)
    });
    response.with_results(results.collect())
}

fn check(update: &FeatureUpdateKey) -> Result<(), AdminError> {
    let name = update.feature.as_str();
    let requested = update.max_version_level;
    let problem = match FEATURE_LEVELS.iter().find(|(known, _)| *known == name) {
        Some((_, level)) if *level == requested => return Ok(()),
        Some((_, level)) => format!("Loggos runs this feature only at level {level}."),
        None => "Loggos does not have this feature.".to_owned(),
    };
    let message = format!("Invalid update version {requested} for feature {name:.100}. {problem}");
    Err(AdminError::new(ErrorCode::INVALID_UPDATE_VERSION, message))
}
