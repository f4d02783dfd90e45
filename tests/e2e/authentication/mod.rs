//! Listeners, TLS and logins, on Kafka's ports and the HTTP port.

mod certificates;
pub mod fixture;
mod http;
mod limits;
mod listeners;
mod oauth;
mod passwords;
