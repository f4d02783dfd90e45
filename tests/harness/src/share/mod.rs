//! Bare members of share groups, for any cluster that speaks Kafka's protocol.
//!
//! | file | job |
//! |---|---|
//! | `session` | a share session at one broker: ShareFetch and ShareAcknowledge |
//! | `membership` | heartbeats, and the group's offsets |
//! | `member` | both for one partition, a request at a time |
//! | `consumer` | both for a whole assignment, through failures |

mod consumer;
mod member;
mod membership;
mod session;

pub use consumer::Consumer;
pub use member::Member;
pub use membership::{Membership, Progress, progress, reset};
pub use session::{ACCEPT, Ack, Acks, Fetched, GAP, Limits, REJECT, RELEASE, RENEW, Session, ack};
