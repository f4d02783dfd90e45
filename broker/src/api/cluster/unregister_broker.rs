//! UnregisterBroker. A broker's registration ends with its coordinator session, so this request only confirms
//! that the broker is gone.

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use loggos_protocol::registry::path;

use crate::api::results::WithError;
use crate::api::{RequestContext, invalid_request};
use crate::controller::AdminError;

pub(crate) async fn handle(
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let response = UnregisterBrokerResponse::default();
    match check_departed(context, BrokerId::new(request.broker_id.0)).await {
        Ok(()) => response,
        Err(error) => response.with_error(error),
    }
}

async fn check_departed(context: &RequestContext, id: BrokerId) -> Result<(), AdminError> {
    let session = context.registry.session();
    if session.get_latest(&path::broker(id)).await?.is_some() {
        return Err(invalid_request(format!("Broker {id} still has a session. Stop it first.")));
    }
    // This znode outlives the broker's sessions, so it is missing only for an id that was never used.
    if session.get(&path::lives(id)).await?.is_none() {
        let message = format!("Broker ID {id} is not currently registered");
        return Err(AdminError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, message));
    }
    Ok(())
}
