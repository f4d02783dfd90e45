//! GetTelemetrySubscriptions and PushTelemetry (KIP-714), and changes to subscriptions.

use loggos_protocol::batch::{BatchError, Compression, decompress};
use loggos_protocol::kafka::messages::{
    ApiVersionsRequest, GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
    PushTelemetryRequest, PushTelemetryResponse,
};
use loggos_protocol::kafka::{ApiKey, ErrorCode};
use loggos_protocol::registry::path;
use uuid::Uuid;

use crate::api::{BrokerContext, RequestContext, names};
use crate::client_metrics::subscription::{self, RequestedMetrics, TelemetryClient};
use crate::client_metrics::{self, TelemetryOffer, TelemetryPush};
use crate::config::Configs;
use crate::config::change::Change;
use crate::controller::AdminError;

fn client(context: &RequestContext, instance_id: Uuid) -> TelemetryClient {
    let (software_name, software_version) = context.connection.client.software();
    let client_id = context.access.client_id().to_owned();
    TelemetryClient {
        instance_id,
        client_id,
        software_name,
        software_version,
        address: context.connection.peer,
    }
}

/// The APIs that ApiVersions hides from the client that sent `request`.
pub(crate) fn hidden_apis(context: &BrokerContext, request: &ApiVersionsRequest) -> &'static [ApiKey] {
    let is_offered = context.table.configs().loggos_client_metrics_enable
        && match TelemetryOffer::to(&request.client_software_name, &request.client_software_version) {
            TelemetryOffer::Always => true,
            TelemetryOffer::IfSubscribed => is_subscribed(context),
            TelemetryOffer::Never => false,
        };
    if is_offered { &[] } else { &[ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry] }
}

/// Whether an operator has created a client metrics subscription. ApiVersions must not wait for the registry,
/// so a stale answer is used now and refreshed for later connections.
fn is_subscribed(context: &BrokerContext) -> bool {
    if context.facts.pushed.is_stale() {
        let facts = context.facts.clone();
        tokio::spawn(async move { facts.pushed.subscriptions().await });
    }
    context.facts.pushed.is_subscribed()
}

fn max_bytes(context: &BrokerContext) -> i32 {
    context.table.configs().telemetry_max_bytes
}

pub(crate) async fn subscriptions(
    context: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let instance_id = Some(request.client_instance_id).filter(|id| !id.is_nil()).unwrap_or_else(Uuid::new_v4);
    let terms =
        RequestedMetrics::of(&client(context, instance_id), &context.facts.pushed.subscriptions().await);
    GetTelemetrySubscriptionsResponse::default()
        .with_client_instance_id(instance_id)
        .with_subscription_id(terms.id())
        // Offer only gzip: the other codecs would make a Java client load a native library that it may not
        // have.
        .with_accepted_compression_types(vec![Compression::Gzip.code().cast_signed()])
        .with_push_interval_ms(i32::try_from(terms.interval.as_millis()).unwrap_or(i32::MAX))
        .with_telemetry_max_bytes(max_bytes(context))
        .with_delta_temporality(false)
        .with_requested_metrics(terms.metrics.iter().map(|prefix| names::text(prefix)).collect())
}

pub(crate) async fn push(context: &RequestContext, request: PushTelemetryRequest) -> PushTelemetryResponse {
    let client = client(context, request.client_instance_id);
    let terms = RequestedMetrics::of(&client, &context.facts.pushed.subscriptions().await);
    let code = accept(context, &client, &terms, &request).err().unwrap_or(ErrorCode::NONE);
    PushTelemetryResponse::default().with_error_code(code.raw())
}

fn accept(
    context: &BrokerContext,
    client: &TelemetryClient,
    terms: &RequestedMetrics,
    request: &PushTelemetryRequest,
) -> Result<(), ErrorCode> {
    let telemetry = &context.facts.pushed;
    let push = TelemetryPush { subscription_id: request.subscription_id, terminating: request.terminating };
    telemetry.instances().admit(telemetry.now(), client.instance_id, terms, push)?;

    let codec = Compression::from_code(request.compression_type.cast_unsigned());
    let codec = codec.ok_or(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE)?;
    let limit = usize::try_from(max_bytes(context)).unwrap_or_default();
    let payload = match request.metrics.len() {
        0 => request.metrics.clone(),
        length if length > limit => return Err(ErrorCode::TELEMETRY_TOO_LARGE),
        _ => decompress(codec, &request.metrics, limit).map_err(|error| match error {
            // The payload decompresses to more than the limit. Don't report that as `INVALID_RECORD`, which
            // would make the client stop pushing metrics for good.
            BatchError::Bomb { .. } => ErrorCode::TELEMETRY_TOO_LARGE,
            _ => ErrorCode::INVALID_RECORD,
        })?,
    };

    let metrics = client_metrics::decode(&payload, |name| terms.includes(name))
        .map_err(|_| ErrorCode::INVALID_RECORD)?;
    telemetry.instances().store(client, metrics);
    Ok(())
}

/// The configs of a client metrics subscription; empty if the subscription doesn't exist.
pub(crate) async fn describe(context: &BrokerContext, name: &str) -> Result<Configs, AdminError> {
    check_name(name)?;
    Ok(context.facts.pushed.reload().await?.remove(name).unwrap_or_default())
}

/// Creates, changes or deletes the client metrics subscription `name`.
pub(crate) async fn alter(
    context: &BrokerContext,
    name: &str,
    changes: &[(&str, Change<'_>)],
    validate_only: bool,
) -> Result<(), AdminError> {
    check_name(name)?;
    let change = |configs| Ok(subscription::alter(configs, changes)?);
    context.admin.change_configs_at(&path::client_metrics_config(name), change, validate_only).await?;
    context.facts.pushed.reload().await?;
    Ok(())
}

fn check_name(name: &str) -> Result<(), AdminError> {
    match name {
        "" => Err(crate::api::invalid_request("Client metrics subscription name must not be empty")),
        _ => Ok(()),
    }
}
