//! The crate as its callers see it.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod avro;
mod generated;
mod invariants;
mod java;
mod limits;
mod mutation;
mod protobuf;
mod unions;

use loggos_schema::{Format, Payload, Schema, Strictness};

fn avro(text: &str) -> Schema {
    Schema::parse(Format::Avro, text, &[], Strictness::Strict)
        .unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn payload(bytes: &[u8]) -> Payload<'_> {
    Payload { indexes: Vec::new(), bytes }
}
