//! Avro's unions of types that look alike in JSON keep their branch through decoding and encoding.

use loggos_schema::{EncodeError, JsonEncoding};
use rand::prelude::*;

use crate::generated::zigzag;
use crate::{avro, payload};

pub const VARIABLE_DECIMAL: &str = r#""record","name":"V","connect.name":"io.debezium.data.VariableScaleDecimal",
    "fields":[{"name":"scale","type":"int"},{"name":"value","type":"bytes"}]"#;

/// Types, with values in their shortest encodings.
const SCALARS: [(&str, &[&[u8]]); 13] = [
    (r#""null""#, &[b""]),
    (r#""boolean""#, &[b"\0"]),
    (r#""int""#, &[b"\0", b"\x02"]),
    (r#""int","logicalType":"date""#, &[b"\0", b"\xff\xff\xff\xff\x0f"]),
    (r#""long""#, &[b"\x02", b"\xff\xff\xff\xff\x7f"]),
    (r#""long","logicalType":"time-micros""#, &[b"\0", b"\x01"]),
    (r#""float""#, &[&1f32.to_le_bytes(), &0.1f32.to_le_bytes(), &f32::NAN.to_le_bytes()]),
    (r#""double""#, &[&1f64.to_le_bytes(), &0.1f64.to_le_bytes(), &f64::NAN.to_le_bytes()]),
    (r#""string""#, &[b"\0", b"\x021", b"\x06NaN", b"\x08AAAA", b"\x141970-01-01"]),
    (r#""bytes""#, &[b"\0", b"\x06\0\0\0"]),
    (r#""bytes","logicalType":"decimal","precision":4,"scale":1"#, &[b"\x02\x01", b"\x02\x0a"]),
    (r#""enum","name":"E","symbols":["NaN","AAAA"]"#, &[b"\0", b"\x02"]),
    (VARIABLE_DECIMAL, &[b"\0\x02\x01", b"\x02\x02\x01", b"\x01\x02\x01"]),
];
const KEYS: [&str; 4] = ["a", "a", "int", "map"];

/// A union, and all the values that are made of the samples.
pub fn union(rng: &mut SmallRng, depth: usize) -> (String, Vec<Vec<u8>>) {
    let (mut branches, mut values) = (Vec::<String>::new(), Vec::new());
    for _ in 0..rng.random_range(1..7) {
        let (text, own): (String, Vec<Vec<u8>>) = if depth < 2 && rng.random_ratio(2, 5) {
            let ((inner, inside), key) = (union(rng, depth + 1), KEYS[rng.random_range(0..KEYS.len())]);
            let around = |before: &[u8], after: &[u8]| {
                inside.iter().map(|one| [before, one, after].concat()).collect()
            };
            let record = format!(r#""name":"R{}","type":"record""#, rng.random::<u64>());
            let field = format!(r#"{{"name":"{key}","type":{inner}}}"#);
            match rng.random_range(0..5) {
                0 => (format!(r#""type":"array","items":{inner}"#), around(&[2], &[0])),
                1 => (
                    format!(r#""type":"map","values":{inner}"#),
                    around(&[&[2, 2 * key.len() as u8], key.as_bytes()].concat(), &[0]),
                ),
                2 => (
                    format!(r#"{record},"fields":[{field},{{"name":"b","type":"int","default":0}}]"#),
                    around(&[], &[0]),
                ),
                _ => (format!(r#"{record},"fields":[{field}]"#), around(&[], &[])),
            }
        } else {
            let (text, own) = SCALARS[rng.random_range(0..SCALARS.len())];
            (format!(r#""type":{text}"#), own.iter().map(|one| one.to_vec()).collect())
        };
        if branches.iter().all(|other| other.split(',').next() != text.split(',').next()) {
            values.extend(own.into_iter().map(|one| [zigzag(branches.len() as i64), one].concat()));
            branches.push(text);
        }
    }
    (format!("[{{{}}}]", branches.join("},{")), values)
}

#[test]
fn generated_records_come_back_byte_for_byte() {
    let (seeds, mut records) = (loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(300), 0);
    for seed in 0..seeds {
        let (text, values) = union(&mut SmallRng::seed_from_u64(seed), 0);
        let schema = avro(&text);
        for bytes in values {
            let json = schema.decode(&payload(&bytes)).expect("valid").to_string();
            assert_eq!(schema.encode(&[], &json, JsonEncoding::Plain), Ok(bytes), "{json} {text}");
            records += 1;
        }
    }
    println!("{records} equal records");
    assert!(records > 10 * seeds);
}

#[test]
fn only_an_ambiguous_branch_is_named_and_it_is_never_guessed() {
    let records = [("Deposited", "cents"), ("Withdrawn", "cents"), ("Closed", "day")].map(|(name, field)| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"{field}","type":"int"}}]}}"#)
    });
    let schema = avro(&format!(r#"[{},"int","long"]"#, records.join(",")));
    let printed =
        [0, 2, 4, 6, 8].map(|branch| schema.decode(&payload(&[branch, 2])).expect("valid").to_string());
    assert_eq!(
        printed.join(" "),
        r#"{"Deposited":{"cents":1}} {"Withdrawn":{"cents":1}} {"day":1} 1 {"long":1}"#
    );
    assert!(matches!(
        schema.encode(&[], r#"{"cents":1}"#, JsonEncoding::Plain),
        Err(EncodeError::Ambiguous(..))
    ));
}

#[test]
fn a_skipped_value_keeps_the_name_of_its_branch() {
    let schema = avro(r#"[{"type":"bytes","logicalType":"decimal","precision":1},"string"]"#);
    let partial = schema.decode_partial(&payload(&[0, 2, 99])).expect("valid");
    assert_eq!((&*partial.value.to_string(), partial.skipped.is_some()), (r#"{"bytes":null}"#, true));
}
