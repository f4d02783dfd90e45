//! Share groups: delivery, retries and dead letters, with bare members and real clients.

mod acknowledgements;
#[cfg(feature = "librdkafka-tests")]
mod beside_kafka;
mod dead_letters;
mod delivery;
mod failover;
mod fairness;
pub mod fixture;
mod group_configs;
mod key_order;
#[cfg(feature = "librdkafka-tests")]
mod logs;
pub mod membership;
mod ordered_locks;
mod real_clients_with_peers;
mod retries;
mod secured;
mod sessions;
mod share_consumer;
mod suspects;
mod tools;
mod unattended;
pub mod upgrade;
pub mod versions;
