//! UnregisterBroker. A broker's registration is an ephemeral znode that vanishes with the broker's session.
//! So this request removes nothing, and only confirms that the broker is gone.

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
    // The `lives` znode counts a broker's registrations and is persistent, so it is missing only for a broker
    // id that was never used.
    if session.get(&path::lives(id)).await?.is_none() {
        let message = format!("Broker ID {id} is not currently registered");
        return Err(AdminError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, message));
    }
    Ok(())
}
