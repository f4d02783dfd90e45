//! The state of a cluster as models, which the console's pages, `/api`, the metrics and `--json` all show.
//!
//! It is a Kafka client, so it works on Apache Kafka too; there it lacks the facts that only Loggos' brokers
//! keep.
//!
//! | file | job |
//! |---|---|
//! | `inspector` | queries the brokers that respond, and notes what is missing |
//! | `blind_spots` | what could not be seen, and the evidence of topics that ACLs hide |
//! | `rights` | what the user may do, so that no request is sent in vain |
//! | `topics`, `groups`, `shares`, `brokers`, `tier`, `quorum`, `overview` | collect the models |
//! | `beginnings` | from where lag counts in a partition without a commit |
//! | `dead_letters` | counts a share group's dead letters |
//! | `revocations` | the groups whose dead letters outlast a revoked Write |
//! | `probes` | the records, transactions and pauses at which groups stand |
//! | `previews` | what a change would delete, skip or replay |
//! | `deletions` | what goes with a topic or a group, and why its deletion would be refused |
//! | `erasure` | when deleted bytes are gone, and which deletions erase nothing |
//! | `idle_groups` | the consumer groups that nobody uses |
//! | `losses` | the guard against changes of configs that delete stored records sooner |
//! | `model` | the models, and the rules that find problems in them (pure) |
//! | `forgetting` | what a shorter time of offsets or snapshots forgets |
//! | `throttles` | the replication throttles that keep replicas out of sync |
//! | `reset` | the plan of an offset reset |
//! | `redrive` | returns a queue's dead letters to it |
//! | `pause` | pauses a group, and sets its offsets meanwhile |
//! | `uncommitted` | the partitions in which a pause would cost consumers their positions |
//! | `addresses` | what the brokers know about their addresses |
//! | `forecasts` | the rates and retention from which a full disk is predicted |
//! | `balancer` | the status of the brokers' balancer, and requests to it |
//! | `layout`, `reassignment` | the planner's input; the plans of `reassign` and `drain` |

mod addresses;
mod balancer;
mod beginnings;
mod blind_spots;
mod brokers;
mod dead_letters;
mod deletions;
mod erasure;
mod forecasts;
mod forgetting;
mod groups;
mod idle_groups;
mod inspector;
mod layout;
mod losses;
pub mod model;
mod overview;
pub mod pause;
mod previews;
mod probes;
mod quorum;
pub mod reassignment;
pub mod redrive;
pub mod reset;
mod revocations;
mod rights;
mod shares;
mod throttles;
mod tier;
mod topics;
mod uncommitted;

pub use addresses::address_facts;
pub use balancer::Balancer;
pub use blind_spots::{HiddenReplicas, warn_of_hidden_topics};
pub use deletions::{TopicDeletion, TopicRemovalError, remove_topic, select_removable_topic};
pub use erasure::{remark_on_compaction_lag, remark_on_tombstones};
pub use forgetting::decides_forgetting;
pub use groups::Scope;
pub use idle_groups::{IdleGroup, PrefixMatches};
pub use inspector::{Inspector, SeenCommits, wire_text};
pub use layout::Layout;
pub use loggos_client::admin::{EARLIEST, LATEST};
pub use losses::decides_deletion;
pub use model::blind_spot::BlindSpot;
pub use model::finding::{Finding, Severity};
pub use model::kind::Kind;
pub use previews::{ConfigPreview, OffsetRange};
pub use revocations::notes_on_dead_letters;
pub use uncommitted::Uncommitted;
