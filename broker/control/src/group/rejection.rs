//! The error with which a group's state machine rejects a request. Pure.

use loggos_protocol::kafka::ErrorCode;

/// The error code and the error message of a response.
pub type GroupRejection = (ErrorCode, String);
