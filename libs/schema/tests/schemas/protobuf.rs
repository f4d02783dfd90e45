//! prost-reflect's dynamic messages judge Protobuf's verdicts and round trips on generated pairs of schemas.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_schema::{Format, JsonEncoding, Policy, Schema, Strictness};
use prost::Message;
use prost_reflect::{
    Cardinality, DescriptorPool, DynamicMessage, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};
use rand::prelude::*;
use serde_json::Value as Json;

use crate::payload;

const KINDS: &str = "double float int32 int64 uint32 uint64 sint32 sint64 fixed32 sfixed32 fixed64 sfixed64 bool \
    string bytes E Inner Inner google.protobuf.Any google.protobuf.Timestamp google.protobuf.Duration \
    google.protobuf.Value google.protobuf.Int64Value";
/// `special` is required in proto2, and has no label in proto3.
const FORMS: [&str; 9] =
    ["absent", "optional", "special", "repeated", "map", "oneof a", "oneof a", "oneof b", "oneof b"];

fn parse(text: &str) -> Schema {
    Schema::parse(Format::Protobuf, text, &[], Strictness::Strict)
        .unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// From the form and the kind of each field.
fn schema(syntax: u64, fields: &[(&str, &str)]) -> (Schema, MessageDescriptor) {
    let (mut body, mut oneofs) = (String::new(), BTreeMap::<_, String>::new());
    for (&(form, kind), number) in fields.iter().zip(1..) {
        let name = format!("f{number} = {number};");
        match form {
            "absent" => {}
            "map" => body += &format!("map<int32, {kind}> {name}"),
            "special" => body += &format!("{} {kind} {name}", if syntax == 2 { "required" } else { "" }),
            "optional" | "repeated" => body += &format!("{form} {kind} {name}"),
            oneof => *oneofs.entry(oneof).or_default() += &format!("{kind} {name}"),
        }
    }
    body.extend(oneofs.iter().map(|(head, members)| format!("{head} {{ {members} }}")));
    let files = [
        ("Any", "any"),
        ("Timestamp", "timestamp"),
        ("Duration", "duration"),
        (".Value", "struct"),
        ("64Value", "wrappers"),
    ];
    let used = files.iter().filter(|(name, _)| body.contains(name));
    let imports =
        Vec::from_iter(used.map(|(_, file)| format!("import 'google/protobuf/{file}.proto';"))).concat();
    let rest = "message Inner { optional sint32 n = 1; } enum E { A = 0; B = 1; }";
    let schema = parse(&format!("syntax = 'proto{syntax}'; {imports} message Root {{ {body} }} {rest}"));
    let (mut pool, descriptor) =
        (DescriptorPool::global(), BASE64_STANDARD.decode(schema.descriptor().expect("Protobuf")));
    pool.decode_file_descriptor_proto(&descriptor.expect("base64")[..]).expect("a descriptor");
    (schema, pool.get_message_by_name("Root").expect("declared"))
}

/// A `modest` one is within what Confluent's rules assume: numbers fit every integer type, bytes are UTF-8,
/// and lists have one item.
fn message(rng: &mut SmallRng, of: &MessageDescriptor, modest: bool) -> DynamicMessage {
    let mut message = DynamicMessage::new(of.clone());
    for field in of.fields() {
        if field.cardinality() != Cardinality::Required && rng.random() {
            continue;
        }
        let count = if modest || of.name() != "Root" { 1 } else { rng.random_range(1..4) };
        let content = match field.kind() {
            Kind::Message(entry) if field.is_map() => Value::Map(
                (0..count)
                    .map(|key| {
                        let key =
                            if of.name() == "Root" { MapKey::I32(key) } else { MapKey::String("k".into()) };
                        (key, value(rng, &entry.map_entry_value_field().kind(), modest))
                    })
                    .collect(),
            ),
            kind if field.is_list() => Value::List((0..count).map(|_| value(rng, &kind, modest)).collect()),
            kind => value(rng, &kind, modest),
        };
        message.set_field(&field, content);
    }
    message
}

fn value(rng: &mut SmallRng, kind: &Kind, modest: bool) -> Value {
    let number = if modest { 1 } else { rng.random::<i64>() >> rng.random_range(0..64) };
    match kind {
        Kind::Double => Value::F64(3.0 / number as f64),
        Kind::Float => Value::F32(3.0 / number as f32),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(number as i32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(number),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(number as u32),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(number as u64),
        Kind::Bool => Value::Bool(number > 0),
        Kind::Enum(_) => Value::EnumNumber(number as i32 % 3),
        Kind::String => Value::String(["", "x/Inner", "NaN", "é\"\n"][number as usize % 4].into()),
        Kind::Bytes => {
            Value::Bytes([&b""[..], b"\x08\x03", b"\x10\x01", b"\xff"][number as usize % 4].into())
        }
        Kind::Message(inner) => Value::Message(message(rng, inner, modest)),
    }
}

/// What a modest value means, whatever its field's type and label.
fn meaning(value: &Value) -> String {
    match value {
        Value::List(items) => items.iter().map(meaning).collect(),
        Value::Map(entries) => entries.values().map(meaning).collect(),
        Value::Bool(value) => u8::from(*value).to_string(),
        other => other.to_string(),
    }
}

/// Whether our JSON says what the library has read. A round trip would miss a fault that the encoder undoes.
fn agrees(json: &Json, value: &Value) -> bool {
    let text = json.as_str().map_or_else(|| json.to_string(), str::to_owned);
    // Without a feature, serde_json may be off in the last digit.
    let is_near = |number: f64, error: f64| {
        text.parse::<f64>().is_ok_and(|own| {
            own == number || (own.is_nan() && number.is_nan()) || (own / number - 1.0).abs() < error
        })
    };
    match value {
        Value::F32(number) => text.parse::<f32>().is_ok_and(|own| own.to_string() == number.to_string()),
        Value::F64(number) => is_near(*number, 1e-15),
        Value::String(string) => json == string,
        Value::Bytes(bytes) => *json == BASE64_STANDARD.encode(bytes),
        Value::EnumNumber(number @ (0 | 1)) => text == ["A", "B"][*number as usize],
        Value::List(items) => json.as_array().is_some_and(|own| {
            own.len() == items.len() && own.iter().zip(items).all(|(own, item)| agrees(own, item))
        }),
        Value::Map(entries) => {
            let name = |key: &MapKey| {
                key.as_i32().map_or_else(|| key.as_str().unwrap().to_owned(), |key| key.to_string())
            };
            json.as_object().is_some_and(|own| own.len() == entries.len())
                && entries.iter().all(|(key, value)| agrees(&json[name(key)], value))
        }
        Value::Message(message) => message_agrees(json, message),
        integer => text == integer.to_string(),
    }
}

fn message_agrees(json: &Json, message: &DynamicMessage) -> bool {
    let (of, field) = (message.descriptor(), |number| message.get_field_by_number(number).unwrap());
    match (of.name(), json) {
        ("Timestamp", Json::String(text)) => {
            let time = text.parse::<chrono::DateTime<chrono::Utc>>().unwrap();
            agrees(&time.timestamp().into(), &field(1))
                && agrees(&time.timestamp_subsec_nanos().into(), &field(2))
        }
        ("Duration", Json::String(text)) => {
            text.parse::<prost_types::Duration>().ok() == message.transcode_to().ok()
        }
        ("Int64Value" | "Struct" | "ListValue", _) => agrees(json, &field(1)),
        ("Value", Json::Null) => message.has_field_by_number(1),
        ("Value", _) => message.fields().any(|(_, value)| agrees(json, value)),
        ("Any", _) if json["@type"].is_string() => {
            let inner = of.parent_pool().get_message_by_name("Inner").unwrap();
            let inner = DynamicMessage::decode(inner, field(2).as_bytes().unwrap().clone()).unwrap();
            agrees(&json["@type"], &field(1)) && message_agrees(json, &inner)
        }
        _ => {
            message.unknown_fields().next().is_none()
                && of.fields().all(|field| {
                    let is_present = message.has_field(&field) || !field.supports_presence();
                    json.get(field.name())
                        .map_or(!is_present, |own| is_present && agrees(own, &message.get_field(&field)))
                })
        }
    }
}

#[test]
fn compatible_changes_read_the_same_and_no_record_changes_silently() {
    let (seeds, kinds) =
        (loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(150), Vec::from_iter(KINDS.split(' ')));
    let (mut compatible, mut equal, mut reported) = (0, 0, 0);
    for seed in 0..seeds {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let field =
            |rng: &mut SmallRng| (*FORMS.choose(rng).expect("some"), *kinds.choose(rng).expect("some"));
        let mut fields = [(); 5].map(|()| field(rng));
        let (old, writer) = schema(2 + seed % 2, &fields);
        for (form, kind) in &mut fields[..rng.random_range(1..3)] {
            if rng.random_ratio(2, 3) { *form = field(rng).0 } else { *kind = field(rng).1 }
        }
        let (new, reader) = schema(2 + seed % 2, &fields);
        let case = format!("seed {seed}\n{}\n{}", old.text(), new.text());
        let is_compatible = new.incompatibilities(&old, Policy::Strict).expect("simple").is_empty();
        compatible += u64::from(is_compatible);
        for _ in (0..10).filter(|_| is_compatible) {
            let written = message(rng, &writer, true);
            let bytes = written.encode_to_vec();
            let read = DynamicMessage::decode(reader.clone(), &bytes[..]).expect(&case);
            assert_eq!(new.validate(&payload(&bytes)), Ok(()), "{case}");
            for (field, value) in written.fields() {
                let found = read.get_field_by_number(field.number());
                assert!(
                    found.is_none_or(|found| meaning(&found) == meaning(value)),
                    "{written} {read} {case}"
                );
            }
        }
        for _ in 0..20 {
            let bytes = message(rng, &writer, false).encode_to_vec();
            for (schema, judge) in [(&old, &writer), (&new, &reader)] {
                let Ok(json) = schema.decode(&payload(&bytes)).map(|value| value.to_string()) else {
                    reported += 1;
                    continue;
                };
                let again = schema.encode(&[], &json, JsonEncoding::Plain);
                let again = again.unwrap_or_else(|error| panic!("{error}: {json} {case}"));
                // The library keeps unknown fields, and its own encoding drops explicit zeros. A NaN equals
                // nothing.
                let read = |bytes: &[u8]| DynamicMessage::decode(judge.clone(), bytes).expect(&case);
                let [before, after] = [&bytes, &again].map(|bytes| read(&read(bytes).encode_to_vec()));
                assert!(message_agrees(&json.parse().expect("JSON"), &before), "{before}\n{json} {case}");
                if before == before.clone() {
                    assert!(before == after, "{before}\n{after}\n{json:?} {case}");
                    equal += 1;
                }
            }
        }
    }
    println!("{compatible} compatible pairs, {equal} equal records, {reported} reported");
    assert!(compatible > seeds / 5 && equal > 20 * seeds && reported > seeds);
}

#[test]
fn an_any_and_an_extension_are_decoded_and_what_is_dropped_is_reported() {
    let schema = parse("package p; import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
        message A { optional google.protobuf.Any any = 1; optional int32 n = 2; oneof o { bool x = 3; bool y = 4; }
        extensions 9; } extend A { optional string more = 9; }");
    for (json, bytes) in [
        (r#"{"any":{"@type":"/p.A","n":1}}"#, &b"\x0a\x0a\x0a\x04/p.A\x12\x02\x10\x01"[..]),
        (
            r#"{"any":{"@type":"/google.protobuf.Duration","value":"0s"}}"#,
            b"\x0a\x1b\x0a\x19/google.protobuf.Duration",
        ),
        (r#"{"any":{"type_url":"/p.B","value":"EAE="}}"#, b"\x0a\x0a\x0a\x04/p.B\x12\x02\x10\x01"),
        (r#"{"[p.more]":"a"}"#, b"\x4a\x01a"),
    ] {
        assert_eq!(schema.decode(&payload(bytes)).expect(json).to_string(), json);
        assert_eq!(schema.encode(&[], json, JsonEncoding::Plain).expect(json), bytes);
    }
    for (bytes, json, reason) in [
        (&[16, 1, 40, 1][..], r#"{"n":1}"#, "no field 5"),
        (&[16, 1, 16, 2], r#"{"n":2}"#, "several values"),
        (&[16, 0x81, 0x80, 0x80, 0x80, 0x10], r#"{"n":1}"#, "too large"),
        (&[24, 1, 32, 1], r#"{"y":true}"#, "several fields"),
    ] {
        let partial = schema.decode_partial(&payload(bytes)).expect(json);
        assert!(
            partial.value.to_string() == json && partial.skipped.is_some_and(|why| why.contains(reason)),
            "{reason}"
        );
        assert_eq!(schema.validate(&payload(bytes)), Ok(()));
    }
}
