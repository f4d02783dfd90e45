//! Fuzzing without a fuzzer: seeded mutations of valid input. Each test runs for `LOGGOS_FUZZ_SECONDS` from
//! `LOGGOS_FUZZ_SEED`, and otherwise for a fixed number of inputs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use loggos_schema::{Format, JsonEncoding, Schema, Strictness};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::{generated, invariants};

const PROTOBUF: [&str; 2] = [
    r#"syntax = "proto3"; package a.b; import "google/protobuf/timestamp.proto"; option java_package = "x";
    message Order { int64 id = 1; map<string, Item> items = 2; repeated sint32 sizes = 3 [packed = false];
      oneof payer { string name = 4; bytes token = 5; } google.protobuf.Timestamp at = 6; Order parent = 7;
      optional State state = 8; repeated fixed64 marks = 9; message Item { double price = 1; } reserved 20 to 30; }
    enum State { NEW = 0; DONE = 1; } // end"#,
    r#"syntax = "proto2"; message A { required int32 id = 1 [default = 5]; optional group G = 2 { optional bool b = 3; }
      extensions 100 to max; } extend A { optional string e = 100; } service S { rpc R (stream A) returns (A); }"#,
];
const JSON: [&str; 2] = [
    r##"{"title":"Order","type":"object","required":["id"],"additionalProperties":{"type":["string","null"]},"properties":{
    "id":{"type":"integer","minimum":0},"items":{"type":"object"},"sizes":{"type":"array","items":{"$ref":"#/$defs/n"}},
    "at":{"type":"string","format":"date-time","pattern":"^2"},"parent":{"$ref":"#"},"state":{"enum":["NEW","DONE"]},
    "marks":{}},"$defs":{"n":{"oneOf":[{"type":"number","multipleOf":0.5},{"type":"null"}]}}}"##,
    r#"{"$schema":"http://json-schema.org/draft-04/schema#","allOf":[{"not":{"maxLength":3}}],"items":[{},{}]}"#,
];
/// Valid for the first schema of both formats.
const ORDER: &str = r#"{"id":7,"items":{"k":{"price":1.5}},"sizes":[-1,300],"name":"é\n","at":"2026-01-31T12:00:00.5Z",
    "parent":{"id":8},"state":"DONE","marks":[1,2]}"#;

/// Calls `check` with mutations of each seed's bytes.
fn mutate<T>(seeds: &[(T, Vec<u8>)], check: impl Fn(&T, &[u8])) {
    let mut random = SmallRng::seed_from_u64(
        loggos_seeds::number("LOGGOS_FUZZ_SEED").unwrap_or_else(loggos_seeds::base_seed),
    );
    let end = loggos_seeds::number("LOGGOS_FUZZ_SECONDS")
        .map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let mut inputs = 0;
    while end.map_or(inputs < 1_000, |end| Instant::now() < end) {
        let (context, bytes) = seeds.choose(&mut random).unwrap();
        let mut bytes = bytes.clone();
        for _ in 0..random.random_range(1..4) {
            let mut span = |of: &[u8]| {
                let start = random.random_range(0..=of.len());
                let range =
                    start..of.len().min(start + (random.random_range(0..64) >> random.random_range(0..7)));
                // Whole tokens more often leave a text that still parses.
                let boundary =
                    |at: usize| (at..of.len()).find(|&at| b"\" ,;".contains(&of[at])).unwrap_or(of.len());
                if random.random() { boundary(range.start)..boundary(range.end) } else { range }
            };
            let (range, own) = (span(&bytes), span(&bytes));
            let other = &seeds[own.start % seeds.len()].1;
            let foreign = span(other);
            let replacement = match random.random_range(0..6) {
                0 => Vec::new(),
                1 => range.clone().map(|_| random.random()).collect(),
                2 => generated::zigzag(random.random::<i64>() >> random.random_range(0..64)),
                3 => (random.random::<i64>() >> random.random_range(0..64)).to_string().into(),
                4 => bytes[own].to_vec(),
                _ => other[foreign].to_vec(),
            };
            bytes.splice(range, replacement);
        }
        let outcome = catch_unwind(AssertUnwindSafe(|| check(context, &bytes)));
        assert!(outcome.is_ok(), "input {inputs}: {}", bytes.escape_ascii());
        inputs += 1;
    }
    println!("{inputs} inputs");
}

fn texts<T: AsRef<str>>(format: Format, texts: impl IntoIterator<Item = T>) {
    let seeds: Vec<_> = texts.into_iter().map(|text| (format, text.as_ref().into())).collect();
    mutate(&seeds, |format, text| invariants::schema(*format, text));
}

fn orders(format: Format, text: &str) {
    let schema = Schema::parse(format, text, &[], Strictness::Strict).unwrap();
    let encoded = schema.encode(&[], ORDER, JsonEncoding::Plain).unwrap();
    mutate(&[((), encoded), ((), ORDER.into())], |(), bytes| invariants::data(&schema, bytes));
}

#[test]
fn avro_schemas() {
    texts(Format::Avro, (0..200).flat_map(generated::pair));
}

#[test]
fn protobuf_schemas() {
    texts(Format::Protobuf, PROTOBUF);
}

#[test]
fn json_schemas() {
    texts(Format::Json, JSON);
}

#[test]
fn avro_data() {
    let seed = |seed| {
        let [text, _] = generated::pair(seed);
        let schema = Schema::parse(Format::Avro, &text, &[], Strictness::Strict).ok()?;
        let data = generated::data(&text, seed)?;
        let json = schema.decode(&crate::payload(&data)).ok()?.to_string();
        Some((schema, if seed % 3 == 0 { json.into() } else { data }))
    };
    mutate(&(0..300).filter_map(seed).collect::<Vec<_>>(), invariants::data);
}

#[test]
fn protobuf_data() {
    orders(Format::Protobuf, PROTOBUF[0]);
}

#[test]
fn json_data() {
    orders(Format::Json, JSON[0]);
}

#[test]
fn framing() {
    let seeds = [((), vec![0, 0, 0, 0, 7, 4, 2, 0, 9]), ((), vec![1; 20])];
    mutate(&seeds, |(), bytes| invariants::framing(bytes));
}
