//! ZooKeeper's records: bytes as its clients write and read them (3.5 and newer, 3.9's operations included).
//!
//! | file | job |
//! |---|---|
//! | `code` | operation codes, error codes, special xids |
//! | [`broker_session`] | how brokers mark their sessions and declare timeouts |
//! | `stat` | stat, ACL, watch event |
//! | [`jute`] | integers, buffers, strings and vectors, read with checks and written |
//! | [`request`] | the connect request and every operation's body |
//! | [`reply`] | the connect response, every reply's body, notifications |

pub mod broker_session;
pub mod code;
pub mod jute;
pub mod reply;
pub mod request;
mod stat;

pub use code::ErrorCode;
pub use jute::JuteError;
pub use reply::{ConnectResponse, PartReply, Reply, ReplyHeader};
pub use request::{
    ConnectRequest, Request, RequestHeader, USUAL_SESSION_MIN_MS, is_meant_session_ms, meant_session_ms,
};
pub use stat::{Acl, EventType, Id, Stat, WatchEvent, perms};

/// A secured coordinator's response to a four-letter word other than `ruok` and `isro`.
pub const WORD_REFUSED: &str =
    "This server requires TLS and a login. Its commands are on its HTTP port, under /commands/.\n";
