//! The models, and the rules that find problems in them. Pure. A value that is unknown is `None`, never zero.
//!
//! | file | job |
//! |---|---|
//! | `topic`, `group`, `broker`, `log_dir`, `config`, `moves`, `tier` | the models, whose field names are those of `/api` and `--json` |
//! | `finding` | a problem with its remedy |
//! | `progress`, `stuck` | whether a group makes progress; why it does not |
//! | `share` | why a share group makes no progress |
//! | `suspects` | the records on which a group may hang |
//! | `impact` | what a change deletes, skips or replays |
//! | `health` | the problems of partitions and brokers |
//! | `strays` | the findings about records that are set aside |
//! | `refused` | the findings about clients that are refused for their versions |
//! | `forecast` | when a disk will be full |
//! | `balance` | the balancer's status in words, and its problems |
//! | `quorum` | the ensemble's voters, and their problems |
//! | `difference` | the lines by which two versions of a schema differ |
//! | `humanize` | numbers, sizes and times as text |

pub mod balance;
pub mod broker;
pub mod config;
pub mod difference;
pub mod finding;
pub mod forecast;
pub mod group;
pub mod health;
pub mod humanize;
pub mod impact;
pub mod log_dir;
pub mod moves;
pub mod progress;
pub mod quorum;
pub mod refused;
pub mod share;
pub mod strays;
pub mod stuck;
mod suspects;
pub mod tier;
pub mod topic;

#[cfg(test)]
mod stuck_tests;
