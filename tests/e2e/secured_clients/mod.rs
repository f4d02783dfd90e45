//! Clients of a secured cluster: the files that they bring, `loggos user`, our own clients, and third-party
//! ones.

mod fixture;
mod keystores_with_peers;
mod own_clients;
mod revocation;
mod shipping;
mod streams_and_connect;
mod third_party_with_peers;
mod token_endpoint;
mod user_command;
#[cfg(feature = "librdkafka-tests")]
mod users_text;
