//! Any bytes are read as a schema id, in front of data or in a header.
#![no_main]

#[allow(dead_code)]
#[path = "../../../libs/schema/tests/schemas/invariants.rs"]
mod invariants;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| invariants::framing(bytes));
