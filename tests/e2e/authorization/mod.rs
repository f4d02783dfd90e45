//! ACLs, quotas and the audit log.

mod acls;
mod apache_kafka;
mod audit;
mod differential;
mod every_key;
pub mod fixture;
mod quotas;
pub mod requests;
mod streams_groups;
mod teams;
