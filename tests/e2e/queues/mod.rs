//! Share groups: delivery, retries and dead letters, with bare members and real clients.

mod delivery;
pub mod fixture;
