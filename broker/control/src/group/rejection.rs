//! How a group's state machine refuses a request. Pure.

use loggos_protocol::kafka::ErrorCode;

/// The error code and the error message of a response.
pub type Rejection = (ErrorCode, String);
