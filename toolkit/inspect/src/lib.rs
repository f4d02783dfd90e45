//! The state of a cluster as models, which the console's pages, `/api`, the metrics and `--json` all show.
//!
//! It is a Kafka client, so it works on Apache Kafka too; there it lacks the facts that only Loggos' brokers
//! keep.
//!
//! | file | job |
//! |---|---|
//! | `inspector` | queries the brokers that respond, and notes what is missing |
//! | `topics`, `groups`, `shares`, `brokers`, `tier`, `quorum`, `overview` | collect the models |
//! | `probes` | the records and transactions at which groups stand |
//! | `previews` | what a change would delete, skip or replay |
//! | `model` | the models, and the rules that find problems in them (pure) |
//! | `reset` | the plan of an offset reset |
//! | `forecasts` | the rates and retention from which a full disk is predicted |
//! | `balancer` | the status of the brokers' balancer, and requests to it |
//! | `layout`, `reassignment` | the planner's input; the plans of `reassign` and `drain` |

mod balancer;
mod brokers;
mod forecasts;
mod groups;
mod inspector;
mod layout;
pub mod model;
mod overview;
mod previews;
mod probes;
mod quorum;
pub mod reassignment;
pub mod reset;
mod shares;
mod tier;
mod topics;

pub use balancer::Balancer;
pub use groups::Scope;
pub use inspector::{Inspector, SeenCommits, wire_text};
pub use layout::Layout;
pub use loggos_client::admin::{EARLIEST, LATEST};
pub use model::finding::{Finding, Severity};
pub use previews::{ConfigPreview, OffsetRange};
