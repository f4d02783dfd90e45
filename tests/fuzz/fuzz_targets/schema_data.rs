//! The first line is a schema of any format, and the rest is decoded and encoded with it.
#![no_main]

#[allow(dead_code)]
#[path = "../../../libs/schema/tests/schemas/invariants.rs"]
mod invariants;

use libfuzzer_sys::fuzz_target;
use loggos_schema::{Format, Schema, Strictness};

fuzz_target!(|input: &[u8]| {
    let Some(end) = input.iter().position(|&byte| byte == b'\n') else { return };
    let text = String::from_utf8_lossy(&input[..end]);
    for format in [Format::Avro, Format::Protobuf, Format::Json] {
        if let Ok(schema) = Schema::parse(format, &text, &[], Strictness::Lenient) {
            invariants::data(&schema, &input[end + 1..]);
        }
    }
});
