//! The call to the transaction coordinator, and the logging of its errors, which the transactional handlers
//! share.

use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::{ErrorCode, messages};

use crate::api::RequestContext;
use crate::transaction::machine::{TransactionOperation, TransactionRequest};
use crate::transaction::{CLIENT_WAIT, Producer};

impl RequestContext {
    /// Passes an operation to the transaction coordinator. Request versions below `fenced_from` don't know
    /// `PRODUCER_FENCED`, and get `INVALID_PRODUCER_EPOCH` instead.
    pub(super) async fn call_transaction_coordinator(
        &self,

        id: &messages::TransactionalId,
        operation: TransactionOperation,
        fenced_from: i16,
    ) -> Result<Producer, ErrorCode> {
        let request = TransactionRequest {
            id: TransactionalId::new(id.as_str()),
            operation,
            connection: Some(self.connection.presence.clone()),
            max_wait: CLIENT_WAIT,
        };
        match self.transactions.request(request).await.map_err(|code| self.log_transaction_error(id, code)) {
            Err(ErrorCode::PRODUCER_FENCED) if self.version() < fenced_from => {
                Err(ErrorCode::INVALID_PRODUCER_EPOCH)
            }
            reply => reply.map(|granted| granted.producer),
        }
    }

    /// Logs an error that an operator has to act on, and returns it.
    pub(super) fn log_transaction_error(&self, id: &messages::TransactionalId, code: ErrorCode) -> ErrorCode {
        let remedy = match code {
            ErrorCode::PRODUCER_FENCED => {
                "its transaction timed out, or a newer producer has the same transactional.id"
            }
            ErrorCode::INVALID_TXN_STATE => {
                "it has no ongoing transaction; if that timed out, raise transaction.timeout.ms"
            }
            ErrorCode::INVALID_PRODUCER_ID_MAPPING => {
                "restart the producer; if its id was evicted, raise loggos.transaction.ids.max"
            }
            ErrorCode::INVALID_TRANSACTION_TIMEOUT => {
                "lower transaction.timeout.ms, or raise the broker's transaction.max.timeout.ms"
            }
            ErrorCode::POLICY_VIOLATION => {
                "too many ids (raise loggos.transaction.ids.max), or too many partitions in one transaction"
            }
            ErrorCode::INVALID_REQUEST => "use a transactional.id of 1 to 4096 bytes",
            _ => return code,
        };
        self.log_error_with(code, format_args!("transactional id {:?}", id.as_str()), remedy);
        code
    }
}
