//! Examples of each rule, seeded properties, and input that aims at the limits.

use std::process::Command;

use prost_reflect::{DescriptorPool, DynamicMessage};
use prost_types::{DescriptorProto, FileDescriptorProto, MessageOptions};
use rand::prelude::*;

use super::*;
use crate::framing::Frame;
use crate::options::Format;

const ORDER: &str = r#"
// An order.
syntax = "proto3";
package shop;
import "google/protobuf/timestamp.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/wrappers.proto";
import "google/protobuf/duration.proto";
import "confluent/type/decimal.proto";
option java_package = "shop.\"v1\"";

message Order {
  string order_id = 2 [json_name = "ID", (confluent.field_meta) = { tags: ["PII"], params: [{ key: "b", value: "é" }, { key: "a" }] }];
  uint64 serial = 1;
  map<string, Line> lines = 3;
  message Line { sint32 count = 1; optional float weight = 2; }
  oneof payment { string card = 4; bytes token = 5; }
  repeated int32 codes = 6;
  State state = 7;
  google.protobuf.Timestamp at = 8;
  google.protobuf.Struct extra = 9;
  google.protobuf.StringValue note = 10;
  confluent.type.Decimal price = 11;
  google.protobuf.Duration wait = 12;
  Order parent = 13;
  map<int64, bool> flags = 14;
  reserved 20 to 30, 15, 100 to max;
  reserved "old";
}
enum State { option allow_alias = true; NEW = 0; PAID = 2; DONE = 2; LOST = -1; }
service Orders { rpc Watch(Order) returns (stream Order) { option deprecated = true; } }
"#;

const LEGACY: &str = r#"
message Old {
  required int32 id = 1 [default = -5];
  optional string name = 2 [default = "a\n'b"];
  optional bytes raw = 3 [default = "\000\"\xff"];
  repeated group Part = 4 { optional fixed32 size = 5; }
  message After {}
  optional double ratio = 6 [default = -inf];
  repeated sfixed64 times = 7 [packed = true];
  oneof either { group Left = 8 { optional bool on = 1; } int32 right = 9; }
  extensions 100 to 199;
}
extend Old { optional int32 more = 100; }
"#;

fn parse_with(text: &str, references: &[(&str, &str)]) -> Result<Schema, ParseError> {
    let references: Vec<_> = references.iter().map(|&(name, text)| Referenced { name, text }).collect();
    Schema::parse(text, &references, Strictness::Strict)
}

fn parse(text: &str) -> Schema {
    parse_with(text, &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn proto3(body: &str) -> String {
    format!("syntax = \"proto3\"; {body}")
}

/// Also shows that the libraries did not panic.
fn rejection(text: &str) -> String {
    Schema::compile(text, &[], Strictness::Strict).map(drop).unwrap_err().to_string()
}

fn decoded(schema: &Schema, bytes: &[u8]) -> Result<String, DecodeError> {
    schema.decode(&[0], bytes).map(|decoded| decoded.value.to_string())
}

/// As protoc describes it: map entries stand where their fields do.
fn as_descriptor(text: &str) -> String {
    let mut pool = DescriptorPool::global();
    pool.add_file_descriptor_proto(protox::file::File::from_source("a.proto", text).unwrap().into()).unwrap();
    STANDARD.encode(pool.get_file_by_name("a.proto").unwrap().encode_to_vec())
}

#[test]
fn the_normal_form_is_stable_and_survives_a_descriptor() {
    for text in [ORDER, LEGACY] {
        let schema = parse(text);
        assert_eq!(schema.text(), text);
        assert_eq!(parse(&schema.normalized()).normalized(), schema.normalized());
        assert_eq!(parse(&schema.descriptor()).identity().canonical, schema.identity().canonical);
        assert_eq!(outline(&schema.normalized()), outline(text));
    }
    let normal = parse(ORDER).normalized();
    assert!(normal.contains("  uint64 serial = 1;\n  string order_id = 2 [json_name = \"ID\""), "{normal}");
    assert!(normal.contains("params: { key: \"a\", value: \"\" }, params: { key: \"b\", value: \"é\" }"));
    assert!(normal.contains("map<string, .shop.Order.Line> lines = 3;") && !normal.contains("An order"));
}

#[test]
fn a_schema_registered_as_a_file_is_found_as_a_descriptor() {
    let text = proto3("package p; /* a */ message A { B b = 2; message B {} map<string, B> by_name = 1; }");
    assert_eq!(parse(&as_descriptor(&text)).identity().normal, parse(&text).identity().normal);
    assert_ne!(parse(&text.replace("b = 2", "b = 3")).identity().normal, parse(&text).identity().normal);
}

#[test]
fn indexes_count_the_messages_of_the_stored_text() {
    let text = proto3("message A { map<string, int32> m = 1; message B { int32 n = 1; } } message C {}");
    let file = parse(&text);
    let descriptor = parse(&as_descriptor(&text));
    assert_eq!(file.message_indexes("A.B"), Some(vec![0, 0]));
    assert_eq!(parse(&file.descriptor()).message_indexes("A.B"), Some(vec![0, 0]));
    assert_eq!(parse(descriptor.text()).message_indexes(".A.B"), Some(vec![0, 1]));
    assert_eq!(parse(&descriptor.descriptor()).record_name(&[0, 1]).unwrap(), "A.B");
    assert_eq!(file.normalized(), descriptor.normalized());
    assert_ne!(file.identity().normal, descriptor.identity().normal);
    assert_eq!(file.identity().compiled, descriptor.identity().normal);
    assert_eq!(file.record_name(&[0, 1]).as_deref(), Some("A.B"));
    assert_eq!(file.decode(&[0, 2], &[]).err(), Some(DecodeError::InvalidMessageIndexes));
    let two = parse(&proto3("message A { map<string, int32> m = 1; message B {} message C {} }"));
    let is_ambiguous = |index| two.decode(&[0, index], &[]).expect("a message").skipped.is_some();
    assert_eq!([0, 1, 2].map(is_ambiguous), [false, true, false]);
}

#[test]
fn a_negative_message_index_is_an_error_for_that_record() {
    let frame = Frame::read(&[0, 0, 0, 0, 1, 2, 1], None).unwrap();
    assert_eq!(frame.payload(Format::Protobuf), Err(DecodeError::InvalidMessageIndexes));
}

#[test]
fn imports_are_references_or_built_in_and_never_files() {
    for name in ["/etc/passwd", "Cargo.toml", "src/lib.rs", "google/type/none.proto"] {
        let error = rejection(&proto3(&format!("import \"{name}\";")));
        assert!(error.contains("neither defined") || error.contains("import"), "{error}");
    }
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval latlng \
        localized_text money month phone_number postal_address quaternion timeofday";
    let confluent =
        ["meta", "type/decimal", "types/decimal", "type/variant"].map(|name| format!("confluent/{name}"));
    let names = google.split(' ').map(|name| format!("google/type/{name}")).chain(confluent);
    let imports: String = names.map(|name| format!("import '{name}.proto';")).collect();
    let schema = parse(&proto3(&(imports + "message A { google.type.Money m = 1; }")));
    assert_eq!(schema.encode(&[0], r#"{"m":{"units":3}}"#).unwrap(), [10, 2, 16, 3]);

    let cycle = [("a", "import 'b';"), ("b", "import 'a';")];
    assert_eq!(parse_with("import 'a';", &cycle).unwrap_err(), ParseError::TooManyReferences);
}

#[test]
fn public_imports_pass_through_chains_and_diamonds() {
    let file = |level: usize| {
        let imports: String = (0..level).map(|lower| format!("import public 'f{lower}';")).collect();
        (format!("f{level}"), format!("{imports} message M{level} {{}}"))
    };
    let mut files: Vec<_> = (0..30).map(file).collect();
    files.push(("top".into(), "import public 'f29';".into()));
    let references: Vec<_> = files.iter().map(|(name, text)| (&**name, &**text)).collect();
    let schema = parse_with("import 'top'; message A { optional M0 m = 1; }", &references).unwrap();
    assert_eq!(schema.normalized().matches("import").count(), 1);
}

#[test]
fn a_stored_schema_loads_with_options_that_nothing_declares() {
    let text = proto3("message A { int32 n = 1 [(vendor.tag) = 'x']; }");
    assert!(rejection(&text).contains("vendor.tag"));
    assert_eq!(
        decoded(&Schema::parse(&text, &[], Strictness::Lenient).unwrap(), &[8, 1]).unwrap(),
        r#"{"n":1}"#
    );
    parse_with("import 'a'; message B { optional A a = 1; }", &[("a", &text)]).unwrap();
}

#[test]
fn errors_say_what_and_where() {
    assert!(rejection("edition = \"2023\"; message A {}").contains("no editions"));
    assert!(rejection(&proto3("\nmessage A {\n Nothing n = 1; }")).contains(":3:2: name 'Nothing'"));
    assert!(rejection(&proto3("\nmessage A { int32 n = ; }")).contains(":2:23: "));
    assert_eq!(rejection(" \n"), "the schema is empty");
}

#[test]
fn records_decode_to_plain_json_and_back() {
    let json = concat!(
        r#"{"serial":18446744073709551615,"order_id":"é\"","lines":{"a":{"count":-2,"weight":0.0},"b":{"count":0}},"#,
        r#""token":"AP8=","codes":[-1,0,300],"state":"LOST","at":"2024-02-29T01:02:03.500Z","#,
        r#""extra":{"a":[1.5,null,"x",{"b":true}]},"note":"","price":-1234567890123456789012.50,"wait":"-0.25s","#,
        r#""flags":{"-7":false}}"#
    );
    let schema = parse(ORDER);
    assert_eq!(decoded(&schema, &schema.encode(&[0], json).unwrap()).unwrap(), json);
    let empty = r#"{"serial":0,"order_id":"","lines":{},"codes":[],"state":"NEW","flags":{}}"#;
    assert_eq!(decoded(&schema, &[]).unwrap(), empty);
    assert_eq!(schema.encode(&[0], empty).unwrap(), [0u8; 0]);
    let mapped = r#"{"ID":"a","serial":"3","state":2,"card":null}"#;
    assert_eq!(schema.encode(&[0], mapped).unwrap(), [8, 3, 18, 1, b'a', 56, 2]);

    let legacy = parse(LEGACY);
    let json = r#"{"id":0,"part":[{"size":7},{}],"times":[-1],"left":{"on":true}}"#;
    assert_eq!(decoded(&legacy, &legacy.encode(&[0], json).unwrap()).unwrap(), json);
    assert!(decoded(&legacy, &[]).unwrap_err().to_string().contains("Old.id is missing"));
}

#[test]
fn json_that_does_not_fit_is_rejected_with_its_path() {
    let schema = parse(ORDER);
    for (json, expected) in [
        (r#"{"nope":1}"#, "$.nope: shop.Order has no such field"),
        (r#"{"codes":[1,2147483648]}"#, "$.codes[1]: expected a value of type int32"),
        (r#"{"serial":1.5}"#, "$.serial: expected a value of type uint64"),
        (r#"{"lines":{"a":{"weight":1e39}}}"#, "$.lines.a.weight: expected a value of type float"),
        (r#"{"card":"a","token":""}"#, "$.token: another field of the oneof payment is given"),
        (r#"{"ID":"a","order_id":"b"}"#, "$.order_id: the field is given twice"),
        (r#"{"state":"GONE"}"#, "$.state: expected a name or a number of the enum"),
        ("[]", "$: expected an object for shop.Order"),
    ] {
        assert_eq!(schema.encode(&[0], json).unwrap_err().to_string(), expected);
    }
}

#[test]
fn shapes_follow_the_decoded_values() {
    let Shape::Record { fields, .. } = parse(ORDER).shape(&[0]).unwrap() else { panic!() };
    let shape = |name: &str| &fields.iter().find(|field| field.name == name).unwrap().shape;
    assert_eq!((&fields[0].shape, fields[0].number), (&Shape::Unsigned, Some(1)));
    assert_eq!([shape("at"), shape("note")], [&Shape::Timestamp { utc: true }, &Shape::Text]);
    assert_eq!([shape("parent"), shape("extra")], [&Shape::Json; 2]);
    assert_eq!(shape("flags"), &Shape::Map(Box::new(Shape::Bool)));
    let doubling: String =
        (0..60).map(|n| format!("message M{n} {{ M{0} a = 1; M{0} b = 2; }}", n + 1)).collect();
    let shape = parse(&proto3(&(doubling + "message M60 {}"))).shape(&[0]).unwrap();
    assert!(format!("{shape:?}").len() < 1 << 20);
}

#[test]
fn compatibility_has_confluents_verdicts() {
    let cases = [
        ("message A { int32 a = 1; }", "message B {} message A { bool b = 1; string c = 2; }", ""),
        ("enum E { X = 0; } message A { E a = 1; }", "message A { uint64 a = 1; }", ""),
        ("message A { optional string a = 1; }", "message A { repeated bytes a = 1; }", ""),
        ("message A { map<string, A> a = 1; }", "message A {}", ""),
        ("message A { int32 a = 1; }", "message A { oneof o { int32 a = 1; int32 b = 2; } }", ""),
        ("message A { oneof o { int32 a = 1; } }", "message A { oneof p { int32 a = 1; } }", ""),
        ("message A { oneof o { A a = 1; A b = 2; } }", "message A { oneof o { A a = 1; } A b = 2; }", ""),
        ("message A { oneof o { A a = 1; A b = 2; } }", "message A {}", ""),
        (
            "message A { oneof o { A a = 1; A b = 2; } }",
            "message A { oneof p { A a = 1; } }",
            "ONEOF_FIELD_REMOVED",
        ),
        (
            "message A { oneof o { A a = 1; } oneof p { A b = 2; } }",
            "message A { oneof o { A a = 1; A b = 2; } }",
            "FIELD_MOVED_TO_EXISTING_ONEOF",
        ),
        ("package a;", "package b;", "PACKAGE_CHANGED"),
        ("message A { message B {} }", "message A {}", "MESSAGE_REMOVED"),
        ("message A { int32 a = 1; }", "message A { sint32 a = 1; }", "FIELD_SCALAR_KIND_CHANGED"),
        (
            "message A { map<string, float> a = 1; }",
            "message A { map<string, double> a = 1; }",
            "FIELD_SCALAR_KIND_CHANGED",
        ),
        ("message A { bytes a = 1; }", "message A { A a = 1; }", "FIELD_KIND_CHANGED"),
        ("message A { A a = 1; }", "message A { B a = 1; } message B {}", "FIELD_NAMED_TYPE_CHANGED"),
        (
            "message A { optional int32 a = 1; }",
            "message A { repeated int32 a = 1; }",
            "FIELD_NUMERIC_LABEL_CHANGED",
        ),
        (
            "message A { oneof o { A a = 1; A b = 2; } }",
            "message A { oneof o { A a = 1; } }",
            "ONEOF_FIELD_REMOVED",
        ),
        (
            "message A { A a = 1; A b = 2; }",
            "message A { oneof o { A a = 1; A b = 2; } }",
            "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
        ),
        (
            "message A { oneof o { A a = 1; } A b = 2; }",
            "message A { oneof o { A a = 1; A b = 2; } }",
            "FIELD_MOVED_TO_EXISTING_ONEOF",
        ),
    ];
    let kinds = |old: &Schema, new: &Schema| -> String {
        new.incompatibilities(old).unwrap().iter().map(|one| one.kind).collect()
    };
    for (old, new, expected) in cases {
        assert_eq!(kinds(&parse(&proto3(old)), &parse(&proto3(new))), expected, "{old} to {new}");
    }
    let without = parse("message A {}");
    let with = parse("message A { required int32 a = 1; }");
    assert_eq!(
        [kinds(&without, &with), kinds(&with, &without)],
        ["REQUIRED_FIELD_ADDED", "REQUIRED_FIELD_REMOVED"]
    );
    let [old, new] = ["int32", "string"].map(|kind| {
        let part = format!("message P {{ optional {kind} n = 1; }}");
        parse_with("import 'p'; message A { optional P p = 1; }", &[("p", &part)]).unwrap()
    });
    assert_eq!(kinds(&old, &new), "FIELD_SCALAR_KIND_CHANGED");
}

fn random_message(rng: &mut StdRng, name: &str, depth: usize) -> String {
    let kinds = "double float int32 int64 uint32 uint64 sint32 sint64 fixed32 fixed64 sfixed32 sfixed64 bool \
        string bytes E Root Root";
    let kinds: Vec<_> = kinds.split(' ').collect();
    let mut numbers: Vec<_> = (1..=12).collect();
    numbers.shuffle(rng);
    let members = (0..rng.random_range(1..7)).map(|index| {
        let kind = *kinds.choose(rng).unwrap();
        let number = numbers[index];
        let other = numbers[index + 6];
        match rng.random_range(0..7) {
            0 => format!("repeated {kind} f_{number} = {number};"),
            1 => format!("optional {kind} f_{number} = {number};"),
            2 => format!("map<{}, {kind}> f_{number} = {number};", kinds[2..14].choose(rng).unwrap()),
            3 => format!("oneof o{number} {{ {kind} f_{number} = {number}; Root f_{other} = {other}; }}"),
            4 if depth < 2 => random_message(rng, &format!("N{number}"), depth + 1),
            _ => format!("{kind} f_{number} = {number};"),
        }
    });
    format!("message {name} {{ {} }}", members.collect::<String>())
}

/// Fields of any number and wire type, repeated and in any order.
fn random_bytes(rng: &mut StdRng, depth: usize) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..rng.random_range(0..4) {
        let wire_type = *[0, 0, 1, 2, 2, 2, 5].choose(rng).unwrap();
        out.push(rng.random_range(1..=12) << 3 | wire_type);
        match wire_type {
            0 => prost::encoding::encode_varint(rng.random::<u64>() >> rng.random_range(0..64), &mut out),
            1 => out.extend(rng.random::<u64>().to_le_bytes()),
            5 => out.extend(rng.random::<u32>().to_le_bytes()),
            _ => {
                let inner = if depth < 3 { random_bytes(rng, depth + 1) } else { b"abcd".to_vec() };
                prost::encoding::encode_varint(inner.len() as u64, &mut out);
                out.extend(inner);
            }
        }
    }
    out
}

#[test]
fn generated_schemas_and_records_agree_with_prost_reflect() {
    let mut compared = 0;
    for seed in 0..100 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let text = proto3(&(random_message(rng, "Root", 0) + "enum E { A = 0; B = 1; }"));
        let schema = parse(&text);
        let from_descriptor = parse(&as_descriptor(&text));
        assert_eq!(parse(&schema.normalized()).normalized(), from_descriptor.normalized(), "{text}");
        assert_eq!(schema.identity().compiled, from_descriptor.identity().normal, "{text}");
        assert_eq!(outline(&text), outline(from_descriptor.text()), "{text}");
        assert_eq!(schema.incompatibilities(&from_descriptor), Ok(Vec::new()), "{text}");
        let mut pool = DescriptorPool::new();
        pool.decode_file_descriptor_proto(&schema.descriptor[..]).unwrap();
        let root = pool.get_message_by_name("Root").unwrap();
        for _ in 0..100 {
            let bytes = random_bytes(rng, 0);
            let (Ok(json), Ok(theirs)) =
                (decoded(&schema, &bytes), DynamicMessage::decode(root.clone(), &bytes[..]))
            else {
                continue;
            };
            // The library drops a negative zero.
            let plain = |bytes: &[u8]| decoded(&schema, bytes).unwrap().replace("-0.0", "0.0");
            assert_eq!(plain(&theirs.encode_to_vec()), plain(&bytes), "{text} {bytes:?}");
            let ours =
                DynamicMessage::decode(root.clone(), &schema.encode(&[0], &json).unwrap()[..]).unwrap();
            assert_eq!(plain(&ours.encode_to_vec()), plain(&bytes), "{text} {json}");
            compared += 1;
        }
    }
    assert!(compared > 4000, "{compared}");
}

#[test]
fn mutated_texts_descriptors_and_records_never_panic() {
    let schemas = [parse(ORDER), parse(LEGACY)];
    let mut accepted = 0;
    let record =
        schemas[0].encode(&[0], r#"{"lines":{"a":{}},"price":1.5,"extra":{"a":[1]},"wait":"1s"}"#).unwrap();
    let seeds = loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(300);
    for seed in 0..seeds {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut mutated = |bytes: &[u8]| {
            let (mut bytes, at) = (bytes.to_vec(), rng.random_range(0..bytes.len()));
            bytes[at] = if rng.random() { *bytes.choose(rng).unwrap() } else { rng.random_range(0..20) };
            bytes
        };
        let schema = &schemas[seed as usize % 2];
        let text = String::from_utf8_lossy(&mutated(schema.text().as_bytes())).into_owned();
        for text in [text, STANDARD.encode(mutated(&schema.descriptor))] {
            if let Ok(schema) = Schema::compile(&text, &[], Strictness::Strict) {
                assert_eq!(parse(&schema.normalized()).normalized(), schema.normalized(), "{text}");
                let _ = (schema.decode(&[0], &record), schema.shape(&[0]));
                accepted += 1;
            }
        }
        let _ = decoded(&schemas[0], &mutated(&record));
    }
    assert!(accepted > 30, "{accepted}");
}

mod system_tests {
    use super::*;

    #[test]
    fn the_limits_of_protobuf_and_json_schema_hold_within_256_mib_and_a_cpu_minute() {
        let script = r#"ulimit -d 262144 && ulimit -t 60 && exec "$0" --ignored --test-threads 1 ::capped_"#;
        let output =
            Command::new("sh").args(["-c", script]).arg(std::env::current_exe().unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 4 passed"), "{output:?}");
    }
}

#[test]
#[ignore = "runs under a cap"]
fn capped_schemas_beyond_the_limits_are_rejected_before_the_libraries_see_them() {
    let nested =
        |depth| "message A {".repeat(depth) + "map<int32, A> m = 1 [deprecated = true];" + &"}".repeat(depth);
    assert!(parse(&parse(&nested(30)).descriptor()).record_name(&[0; 30]).is_some());
    let custom = "import 'google/protobuf/descriptor.proto'; message R { optional R r = 1; } \
        extend google.protobuf.FileOptions { optional R o = 1000; }";
    parse(&format!(
        "{custom} option (o){} = {}{};",
        ".r".repeat(15),
        "{ r ".repeat(63) + "{",
        "}".repeat(64)
    ));
    let many = |count: usize, each: &dyn Fn(usize) -> String| (1..=count).map(each).collect::<String>();
    for (text, expected) in [
        (nested(32), "31 levels"),
        (nested(80_000), "64 levels"),
        ("message A { >".repeat(70_000), "closes nothing"),
        ("/* /* */ \" */ message A { \"".repeat(30_000), "contains another"),
        (format!("{custom} option (o){} = {{}};", ".r".repeat(400_000)), "64 levels"),
        (format!("{custom} option (o) = {{ {} }};", "r < ".repeat(200_000)), "64 levels"),
        (format!("package {}; message A {{}}", "a.".repeat(20_000) + "a"), "longer than"),
        (format!("message A {{ reserved {}1; }}", "1,".repeat(400_000)), "too many declarations"),
        (format!("message A {{ reserved {}1; }}", "1,".repeat(10)), "overlap"),
        (format!("enum E {{ {} }}", many(10_001, &|n| format!("V{n} = {n};"))), "more than 10000"),
        ("message A { option map_entry = true; optional int32 key = 1; }".into(), "a key and a value"),
    ] {
        let error = rejection(&text);
        assert!(error.contains(expected), "{error}");
    }
    let forged = "package google.protobuf; message FieldOptions { optional string ctype = 1; \
        optional int32 n = 2 [ctype = 'x']; }";
    assert!(parse_with(forged, &[]).is_err());
}

#[test]
fn malformed_descriptors_are_rejected() {
    let message = |name: &str| DescriptorProto { name: Some(name.into()), ..Default::default() };
    let file = |message| FileDescriptorProto { message_type: vec![message], ..Default::default() };
    let entry = Some(MessageOptions { map_entry: Some(true), ..Default::default() });
    let unparsed =
        Some(MessageOptions { uninterpreted_option: vec![Default::default()], ..Default::default() });
    let mut own_group =
        FileDescriptorProto::decode(&parse("message A { optional group G = 1 {} }").descriptor[..]).unwrap();
    own_group.message_type[0].field[0].type_name = Some(".A".into());
    for (file, expected) in [
        (file(DescriptorProto { options: entry, ..message("A") }), "a key and a value"),
        (file(DescriptorProto { options: unparsed, ..message("A") }), "not interpreted"),
        (file(message("A {} message B")), "not a valid name"),
        (FileDescriptorProto { syntax: Some("editions".into()), ..file(message("A")) }, "no editions"),
        (own_group, "its own message"),
    ] {
        let error = rejection(&STANDARD.encode(file.encode_to_vec()));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "runs under a cap"]
fn capped_records_beyond_the_limits_are_rejected() {
    let name = "n".repeat(900);
    let schema =
        parse(&proto3(&format!("message A {{ repeated A a = 1; repeated bool b = 2; int32 {name} = 3; }}")));
    let wrapped = |key: u8, content: Vec<u8>| {
        let mut out = vec![key];
        prost::encoding::encode_varint(content.len() as u64, &mut out);
        [out, content].concat()
    };
    let nested = |depth| (0..depth).fold(Vec::new(), |inner, _| wrapped(10, inner));
    assert!(decoded(&schema, &nested(99)).is_ok());
    assert_eq!(decoded(&schema, &nested(2000)), Err(DecodeError::TooDeep));
    assert_eq!(decoded(&schema, &[9 << 3 | 3; 100_000]), Err(DecodeError::TooDeep));
    assert_eq!(decoded(&schema, &wrapped(18, vec![1; 1_000_001])), Err(DecodeError::TooManyValues));
    assert_eq!(decoded(&schema, &[10, 0].repeat(20_000)), Err(DecodeError::TooLarge));
    assert_eq!(decoded(&schema, &[10, 0xff, 0xff, 0xff, 0xff, 0x7f]), Err(DecodeError::Truncated));
    let deep = format!(r#"{{"extra":{}1{}}}"#, r#"{"a":"#.repeat(99), "}".repeat(99));
    assert_eq!(parse(ORDER).encode(&[0], &deep), Err(DecodeError::TooDeep.into()));
}
