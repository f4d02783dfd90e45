//! Listeners, TLS and logins, on Kafka's ports and the HTTP port.

mod certificates;
pub mod fixture;
mod http_with_peers;
mod limits;
mod listeners;
mod oauth_with_peers;
mod passwords;
