//! Records over HTTP.

#[cfg(feature = "librdkafka-tests")]
mod access;
#[cfg(feature = "librdkafka-tests")]
mod consume;
mod costs;
pub mod fixture;
mod interop;
mod openapi;
mod produce;
mod quotas;
