//! Records over HTTP.

mod access;
mod consume;
pub mod fixture;
mod interop;
mod openapi;
mod produce;
