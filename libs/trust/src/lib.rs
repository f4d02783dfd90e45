//! TLS, SASL and the cluster secret, for servers and clients alike.

#![warn(missing_docs)]

pub mod client;
pub mod https;
pub mod issuer;
pub mod jaas;
pub mod jwt;
pub mod keystore;
pub mod listen_address;
pub mod password;
pub mod principal;
pub mod sasl;
pub mod store_credentials;
pub mod stream;
pub mod text;
pub mod verifier;

mod asn1;
mod cluster;

pub use cluster::*;
