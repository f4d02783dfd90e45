//! Schemas: the schema registry, decoding, and validation by the broker.

mod consume_and_produce;
mod validation;
