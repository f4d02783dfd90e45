//! Input that is small, and would take much memory or time without the limits.

use std::process::Command;

use loggos_schema::{
    DecodeError, EncodeError, Format, JsonEncoding, JsonError, ParseError, Policy, Referenced, Schema,
    Strictness, TooComplex,
};

use crate::generated::zigzag;
use crate::{avro, payload};

fn record(name: &str, types: impl IntoIterator<Item = String>) -> String {
    let fields: Vec<_> =
        (0..).zip(types).map(|(at, of)| format!(r#"{{"name":"f{at}","type":{of}}}"#)).collect();
    format!(r#"{{"type":"record","name":"{name}","fields":[{}]}}"#, fields.join(","))
}

fn array(items: &str) -> String {
    format!(r#"{{"type":"array","items":{items}}}"#)
}

mod system_tests {
    use super::*;

    #[test]
    fn avro_limits_hold_within_256_mib_and_a_cpu_minute() {
        let script =
            r#"ulimit -d 262144 && ulimit -t 60 && exec "$0" --ignored --test-threads 1 limits::capped"#;
        let output =
            Command::new("sh").args(["-c", script]).arg(std::env::current_exe().unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 3 passed"), "{output:?}");
    }
}

#[test]
#[ignore = "runs under a cap"]
fn capped_schemas() {
    let parse =
        |text: &str, references| Schema::parse(Format::Avro, text, references, Strictness::Strict).err();
    let large = format!(r#"{{"type":"int","p":"{}"}}"#, "x".repeat(1_000_000));
    assert_eq!(parse(&large, &[]), Some(ParseError::TooLarge));
    assert!(Schema::parse(Format::Avro, &large, &[], Strictness::Lenient).is_ok());
    let (many, heavy) =
        ([Referenced { name: "a", text: "\"int\"" }; 1_001], [Referenced { name: "a", text: &large }; 9]);
    assert_eq!(parse("\"int\"", &many), Some(ParseError::TooManyReferences));
    assert_eq!(parse("\"int\"", &heavy), Some(ParseError::TooManyReferences));
    let nested =
        |depth| (0..depth).fold("\"int\"".to_owned(), |inner, at| record(&format!("R{at}"), [inner]));
    assert_eq!((parse(&nested(64), &[]), parse(&nested(65), &[])), (None, Some(ParseError::TooDeep)));
    assert_eq!(parse(&"[".repeat(900_000), &[]), Some(ParseError::TooDeep));
    let forward = (0..5_000).map(|at| record(&format!("R{at}"), [format!("\"R{}\"", (at + 1) % 5_000)]));
    assert_eq!(parse(&record("Chain", forward), &[]), Some(ParseError::TooDeep));
    let long_names = record(&format!("{}.R", "n".repeat(400_000)), vec!["\"R\"".into(); 10_000]);
    assert!(parse(&long_names, &[]).unwrap().to_string().contains("full names"));
    let endless = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"R","default":{}}]}"#;
    assert!(parse(endless, &[]).unwrap().to_string().contains("default"));
}

#[test]
#[ignore = "runs under a cap"]
fn capped_checks_and_shapes() {
    let doubling = (0..60).fold(record("R", []), |inner, at| {
        let previous = if at == 0 { "\"R\"".into() } else { format!("\"R{}\"", at - 1) };
        record(&format!("R{at}"), [inner, previous])
    });
    let schema = avro(&doubling);
    assert_eq!(schema.incompatibilities(&avro(&doubling), Policy::Strict), Ok(vec![]));
    assert!(format!("{:?}", schema.shape(&[]).unwrap()).len() < 1_000_000);
    assert_eq!(schema.decode(&payload(&[])), Err(DecodeError::TooManyValues));
    let union = |name| {
        let branches: Vec<_> = (0..2_000).map(|at| record(&format!("{name}{at}"), [])).collect();
        avro(&format!("[{}]", branches.join(",")))
    };
    assert_eq!(union("A").incompatibilities(&union("B"), Policy::Strict), Err(TooComplex));
    let ring = |length| {
        avro(
            &(0..length)
                .fold("\"n0.R\"".to_owned(), |inner, at| record(&format!("n{}.R", length - 1 - at), [inner])),
        )
    };
    assert_eq!(ring(63).incompatibilities(&ring(64), Policy::Strict), Err(TooComplex));
}

#[test]
#[ignore = "runs under a cap"]
fn capped_records() {
    let decode = |schema: &str, bytes: &[u8]| avro(schema).decode(&payload(bytes)).err();
    let huge = zigzag(i64::MAX);
    assert_eq!(decode(&array("\"null\""), &huge), Some(DecodeError::TooManyValues));
    assert_eq!(
        decode(&array("\"null\""), &[zigzag(i64::MIN), vec![0]].concat()),
        Some(DecodeError::TooManyValues)
    );
    assert_eq!(decode("\"string\"", &huge), Some(DecodeError::Truncated));
    assert_eq!(
        decode(r#"{"type":"fixed","name":"F","size":2000000000}"#, &[0]),
        Some(DecodeError::Truncated)
    );
    let long_name = array(&record("R", ["\"null\"".into()])).replace("f0", &"f".repeat(900_000));
    assert_eq!(decode(&long_name, &huge), Some(DecodeError::TooLarge));
    assert_eq!(decode(&record("R", ["\"R\"".into()]), &[]), Some(DecodeError::TooDeep));
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":9}"#;
    assert!(decode(decimal, &vec![1; 1_000_000]).unwrap().to_string().contains("decimal"));

    let encode = |schema: &str, json: &str| avro(schema).encode(&[], json, JsonEncoding::Plain).unwrap_err();
    assert_eq!(encode("\"int\"", &"[".repeat(1_000_000)), EncodeError::Json(JsonError::TooDeep(201)));
    assert!(matches!(encode(decimal, "1e2000000000"), EncodeError::Mismatch { .. }));
    // Each level has two branches that fail only at the bottom.
    let twins = record("A", [format!("[\"A\",{}]", record("B", ["[\"A\",\"B\"]".into()]))]);
    let json = format!("{}1{}", "{\"f0\":".repeat(90), "}".repeat(90));
    assert_eq!(encode(&twins, &json), EncodeError::Undecodable(DecodeError::TooManyValues));
}

#[test]
fn a_json_schemas_lookaround_is_checked_with_bounded_backtracking() {
    let schema =
        Schema::parse(Format::Json, r#"{"pattern":"^((?!x)[a-z]+)+(?!y)$"}"#, &[], Strictness::Strict)
            .expect("valid");
    let is_valid = |text: &str| schema.validate(&payload(format!("{text:?}").as_bytes())).is_ok();
    assert_eq!(["ok", "x", &("a".repeat(100) + "!")].map(is_valid), [true, false, false]);
}
