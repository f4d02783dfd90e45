//! ListConfigResources: topics, brokers, groups with configs, and client metrics subscriptions (KIP-1142).

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::list_config_resources_response::ConfigResource;
use loggos_protocol::kafka::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};

use super::describe_configs::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::api::{RequestContext, names};
use crate::offsets_topic;

const TYPES: [i8; 5] = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];

pub(crate) async fn handle(
    context: &RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let response = ListConfigResourcesResponse::default();
    let types: &[i8] = match request.resource_types.as_slice() {
        // Version 0 is the former ListClientMetricsResources.
        _ if context.version() == 0 => &[CLIENT_METRICS],
        [] => &TYPES,
        some => some,
    };
    if !types.iter().all(|kind| TYPES.contains(kind)) {
        return response.with_error_code(ErrorCode::UNSUPPORTED_VERSION.raw());
    }

    let view = context.metadata.view();
    let resource = |kind, name: &str| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(names::text(name))
    };
    let mut resources = Vec::new();
    for kind in [BROKER, BROKER_LOGGER].into_iter().filter(|kind| types.contains(kind)) {
        resources.extend(view.brokers.keys().map(|id| resource(kind, &id.to_string())));
    }
    if types.contains(&TOPIC) {
        resources.extend(view.topics.keys().map(|name| resource(TOPIC, name.as_str())));
        resources.extend(offsets_topic::placeholder(&view).map(|topic| resource(TOPIC, topic.name.as_str())));
    }
    if types.contains(&GROUP) {
        resources.extend(view.group_configs.keys().map(|id| resource(GROUP, id.as_str())));
    }
    if types.contains(&CLIENT_METRICS) {
        let Ok(stored) = context.facts.pushed.reload().await else {
            return response.with_error_code(ErrorCode::REQUEST_TIMED_OUT.raw());
        };
        resources.extend(stored.keys().map(|name| resource(CLIENT_METRICS, name)));
    }
    response.with_config_resources(resources)
}
