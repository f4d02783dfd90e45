//! The nodes in which brokers and consumers keep what they share: paths and values as Kafka 0.8 to 3.9 kept
//! them in ZooKeeper, so that its tools can read ours.
//!
//! | file | job |
//! |---|---|
//! | [`path`] | every node's path, built and taken apart |
//! | [`policy_path`] | the paths of the security policy |
//! | [`record`] | every node's value, to JSON and back |
//! | [`placement`] | what a topic's node notes about its replica lists |
//! | [`deletion`] | the proof that a topic is deleted |
//! | [`access`] | paths and values of ACLs, users and quotas |
//! | [`group`] | values of consumer groups |
//! | [`transaction`] | the value of a transactional id |

pub mod access;
pub mod deletion;
pub mod endpoints;
pub mod group;
pub mod path;
pub mod placement;
pub mod policy_path;
pub mod record;
pub mod transaction;
