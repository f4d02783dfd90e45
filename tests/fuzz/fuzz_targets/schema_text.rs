//! Any text is parsed in each of the three schema formats.
#![no_main]

#[allow(dead_code)]
#[path = "../../../libs/schema/tests/schemas/invariants.rs"]
mod invariants;

use libfuzzer_sys::fuzz_target;
use loggos_schema::Format;

fuzz_target!(|text: &[u8]| {
    for format in [Format::Avro, Format::Protobuf, Format::Json] {
        invariants::schema(format, text);
    }
});
