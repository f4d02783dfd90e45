//! Third-party clients, and the Rust client's locks and sessions.

mod librdkafka;
mod lock_interruptions;
mod locks;
mod other_ensembles;
mod real_input;
mod third_party;
