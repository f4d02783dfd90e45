//! Fuzzing without a fuzzer: seeded mutations of valid input. Each test runs for `LOGGOS_FUZZ_SECONDS` from
//! `LOGGOS_FUZZ_SEED`, and otherwise for a fixed number of inputs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use loggos_schema::{Format, JsonEncoding, Schema, Strictness};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::{generated, invariants, unions};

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
    "marks":{},"tag":{"pattern":"^(?!x)"}},"patternProperties":{"^t.g$":{}},
    "$defs":{"n":{"oneOf":[{"type":"number","multipleOf":0.5},{"type":"null"}]}}}"##,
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

fn records(format: Format, text: &str, json: &str) {
    let schema = Schema::parse(format, text, &[], Strictness::Strict).unwrap();
    let encoded = schema.encode(&[], json, JsonEncoding::Plain).unwrap();
    mutate(&[((), encoded), ((), json.into())], |(), bytes| invariants::data(&schema, bytes));
}

/// A union of types that look alike in JSON, with Debezium's, and a record of it.
fn union(seed: u64) -> (String, Option<Vec<u8>>) {
    let (text, mut records) = unions::union(&mut SmallRng::seed_from_u64(seed), 0);
    (text, records.pop())
}

#[test]
fn avro_schemas() {
    texts(Format::Avro, (0..200).flat_map(generated::pair).chain((0..100).map(|seed| union(seed).0)));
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
        let (text, data) = if seed < 300 { (text, None) } else { union(seed) };
        let schema = Schema::parse(Format::Avro, &text, &[], Strictness::Strict).ok()?;
        let data = data.or_else(|| generated::data(&text, seed))?;
        let json = schema.decode(&crate::payload(&data)).ok()?.to_string();
        Some((schema, if seed % 3 == 0 { json.into() } else { data }))
    };
    mutate(&(0..500).filter_map(seed).collect::<Vec<_>>(), invariants::data);
}

#[test]
fn protobuf_data() {
    records(Format::Protobuf, PROTOBUF[0], ORDER);
}

#[test]
fn protobuf_extensions_and_well_known_data() {
    let text = "import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
        import 'google/protobuf/struct.proto'; import 'confluent/type/decimal.proto';
        message A { repeated google.protobuf.Any any = 1; optional google.protobuf.Value free = 2;
        optional confluent.type.Decimal price = 3; optional group G = 4 { optional bool b = 5; } extensions 9; }
        extend A { optional string more = 9; }";
    let json = r#"{"any":[{"@type":"/A","price":1e3},{"@type":"/google.protobuf.Duration","value":"-1.5s"}],
        "free":{"a":[1,null,"b"]},"price":-19.99,"g":{"b":true},"[more]":"a"}"#;
    records(Format::Protobuf, text, json);
}

#[test]
fn json_data() {
    records(Format::Json, JSON[0], ORDER);
}

#[test]
fn framing() {
    let seeds = [((), vec![0, 0, 0, 0, 7, 4, 2, 0, 9]), ((), vec![1; 20])];
    mutate(&seeds, |(), bytes| invariants::framing(bytes));
}
