//! TLS, SASL and the cluster secret, for servers and clients alike.

pub mod principal;
pub mod sasl;
pub mod stream;
