//! Avro and the framing: properties, examples, and situations that users of other registries have reported.

use loggos_schema::{
    DecodeError, Field, Format, Frame, Guid, JsonEncoding, ParseError, Policy, Referenced, Schema, SchemaId,
    Shape, Strictness,
};

use crate::{avro, generated, payload};

fn with_field(field: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{field}]}}"#)
}

fn reasons(reader: &str, writer: &str) -> Vec<String> {
    let found = avro(reader).incompatibilities(&avro(writer), Policy::Strict).unwrap();
    found.iter().map(ToString::to_string).collect()
}

mod system_tests {
    use super::*;

    #[test]
    fn generated_schemas_and_their_data_survive_a_round_trip() {
        let (seeds, mut equal) = (loggos_seeds::number("LOGGOS_SCHEMA_SEEDS").unwrap_or(1_500), 0);
        for seed in 0..seeds {
            let [text, _] = generated::pair(seed);
            let Ok(schema) = Schema::parse(Format::Avro, &text, &[], Strictness::Strict) else { continue };
            let normal = avro(&schema.normalized());
            // Java prints an alias without a namespace so that it is read with one.
            if !text.contains("\".Ä") {
                assert_eq!(avro(schema.text()).text(), schema.text(), "{seed}");
                assert!(
                    normal.identity().normal == schema.identity().normal
                        && normal.text() == schema.normalized(),
                    "{seed}"
                );
            }
            for data in (0..15).filter_map(|nth| generated::data(&text, 15 * seed + nth)) {
                let value = schema.decode(&payload(&data)).unwrap();
                assert_eq!(normal.decode(&payload(&data)).unwrap().to_string(), value.to_string(), "{seed}");
                let encoded = schema.encode(&[], &value.to_string(), JsonEncoding::Plain);
                let encoded = encoded.unwrap_or_else(|error| panic!("{error}: {value} {text}"));
                assert_eq!(
                    schema.decode(&payload(&encoded)).unwrap().to_string(),
                    value.to_string(),
                    "{seed}"
                );
                equal += 1;
            }
        }
        println!("{equal} equal records");
        assert!(equal > 10 * seeds);
    }
}

#[test]
fn a_primitive_in_an_object_is_stored_as_its_name() {
    assert_eq!(avro(r#"{"type":"string"}"#).text(), r#""string""#);
}

#[test]
fn a_file_with_a_bom_cr_lf_and_comments_is_stored_alike() {
    let saved = "\u{feff}// An order.\r\n{\"name\": \"R\", /* a\r\nb */\r\n \"fields\": [], \"type\": \"record\"}\r\n// End";
    assert_eq!(avro(saved).text(), with_field(""));
}

#[test]
fn a_stored_schema_with_a_bad_default_or_name_loads_and_decodes() {
    for (field, json) in [
        (r#"{"name":"a","type":"int","default":null}"#, r#"{"a":1}"#),
        (r#"{"name":"a-b","type":"int"}"#, r#"{"a-b":1}"#),
    ] {
        let parse = |strictness| Schema::parse(Format::Avro, &with_field(field), &[], strictness);
        assert!(matches!(parse(Strictness::Strict), Err(ParseError::Invalid(_))));
        assert_eq!(parse(Strictness::Lenient).unwrap().decode(&payload(&[2])).unwrap().to_string(), json);
    }
}

#[test]
fn a_schema_whose_stored_text_would_not_parse_is_refused() {
    // Printed, c.B is defined inside A, where its "A" would mean c.A.
    let first = r#"{"type":"record","name":"A","fields":[{"name":"b","type":["null","c.B"]}]}"#;
    let second = r#"{"type":"record","name":"c.B","fields":[{"name":"a","type":"A"}]}"#;
    let parsed = Schema::parse(Format::Avro, &format!("[{first},{second}]"), &[], Strictness::Strict);
    assert_eq!(parsed.err(), Some(ParseError::Unresolved("c.A".into())));
}

#[test]
fn decimals_are_shown_as_numbers_and_times_as_rfc_3339() {
    let decimal = r#""bytes","logicalType":"decimal","precision":45,"scale":2"#;
    let wide = [&[36, 1][..], &[0; 17]].concat();
    for (of, bytes, json) in [
        (decimal, &[4, 0x30, 0x39][..], "123.45"),
        (decimal, &[2, 0xff], "-0.01"),
        (decimal, &[4, 0, 0x80], "1.28"),
        (decimal, &[2, 0], "0.00"),
        (decimal, &wide, "871122859317602466466238995025326621327.36"),
        (r#""int","logicalType":"date""#, &[1], r#""1969-12-31""#),
        (r#""int","logicalType":"time-millis""#, &[0xd2, 0x0f], r#""00:00:01.001""#),
        (r#""long","logicalType":"timestamp-millis""#, &[1], r#""1969-12-31T23:59:59.999Z""#),
        (r#""long","logicalType":"local-timestamp-nanos""#, &[2], r#""1970-01-01T00:00:00.000000001""#),
        (r#""long","logicalType":"timestamp-millis""#, &generated::zigzag(i64::MAX), "9223372036854775807"),
        (r#""int","connect.name":"io.debezium.time.Date""#, &[2], r#""1970-01-02""#),
        (r#""long","connect.name":"io.debezium.time.NanoTime""#, &[2], r#""00:00:00.000000001""#),
        (r#""long","connect.name":"io.debezium.time.Timestamp""#, &[2], r#""1970-01-01T00:00:00.001""#),
        (crate::unions::VARIABLE_DECIMAL, &[6, 2, 10], "0.010"),
        (r#""bytes""#, &[4, 0, 0xff], r#""AP8=""#),
        (r#""float""#, &0.1f32.to_le_bytes(), "0.1"),
        (r#""double""#, &f64::NEG_INFINITY.to_le_bytes(), r#""-Infinity""#),
    ] {
        let schema = avro(&with_field(&format!(r#"{{"name":"a","type":{{"type":{of}}}}}"#)));
        let json = format!(r#"{{"a":{json}}}"#);
        assert_eq!(schema.decode(&payload(bytes)).unwrap().to_string(), json);
        assert_eq!(schema.encode(&[], &json, JsonEncoding::Plain).unwrap(), bytes, "{json}");
    }
}

#[test]
fn encoding_fills_defaults_rounds_nothing_and_names_the_wrong_field() {
    let schema = avro(&with_field(
        r#"{"name":"n","type":["null","float","long"],"default":null},
           {"name":"p","default":[],"type":{"type":"array","items":
             ["null",{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}]}}"#,
    ));
    let encode = |json, encoding| schema.encode(&[], json, encoding).map_err(|error| error.to_string());
    assert_eq!(encode("{}", JsonEncoding::Plain), Ok(vec![0, 0]));
    assert_eq!(encode(r#"{"p":[1e-2],"n":1}"#, JsonEncoding::Plain), Ok(vec![4, 2, 2, 2, 2, 1, 0]));
    let wrapped = r#"{"n":{"long":1},"p":[{"bytes":"\u0001"}]}"#;
    assert_eq!(encode(wrapped, JsonEncoding::Avro), Ok(vec![4, 2, 2, 2, 2, 1, 0]));
    assert!(
        encode(r#"{"n":1}"#, JsonEncoding::Avro).unwrap_err().starts_with("$.n: expected null, or an object")
    );
    for (json, error) in [
        (r#"{"p":[null,0.001]}"#, "$.p[1]: expected a number of up to 4 digits, 2 of them after the point"),
        (r#"{"p":[100]}"#, "$.p[0]: expected a number of up to 4 digits, 2 of them after the point"),
        (r#"{"m":1}"#, "$: the schema has no field 'm'"),
        ("{\n\"n\":1,}", "invalid JSON at line 2, column 7: expected a string"),
    ] {
        assert_eq!(encode(json, JsonEncoding::Plain), Err(error.into()));
    }
}

#[test]
fn corrupt_data_is_an_error_and_bytes_alone_have_no_length() {
    let decode = |schema, bytes| avro(schema).decode(&payload(bytes)).map(|value| value.to_string());
    assert_eq!(decode("\"int\"", &[2, 2]), Err(DecodeError::TrailingBytes(1)));
    assert_eq!(decode("\"double\"", &[2, 2]), Err(DecodeError::Truncated));
    for (schema, bytes) in
        [("\"string\"", &[2, 0xff][..]), ("\"boolean\"", &[2]), ("[\"int\"]", &[1]), ("\"int\"", &[0xff; 11])]
    {
        assert!(matches!(decode(schema, bytes), Err(DecodeError::Invalid(_))), "{schema}");
    }
    assert_eq!(decode("\"bytes\"", b"abc"), Ok("\"YWJj\"".into()));
    assert_eq!(avro("\"bytes\"").encode(&[], "\"YWJj\"", JsonEncoding::Plain).unwrap(), b"abc");
}

#[test]
fn a_renamed_type_a_moved_definition_and_another_scale_are_compatible_as_in_java() {
    let fixed = |name: &str| format!(r#"{{"type":"fixed","size":9,{name}}}"#);
    let two =
        |a: &str, b: &str| with_field(&format!(r#"{{"name":"a","type":{a}}},{{"name":"b","type":{b}}}"#));
    let writer = two(&fixed(r#""name":"F","logicalType":"decimal","precision":9,"scale":2"#), "\"F\"");
    for reader in [
        two(&fixed(r#""name":"G","aliases":["F"]"#), "\"G\""),
        two("\"F\"", &fixed(r#""name":"F""#)),
        writer.replace("\"scale\":2", "\"scale\":3"),
    ] {
        assert_eq!(reasons(&reader, &writer), [""; 0]);
    }
}

#[test]
fn an_incompatibility_names_the_field_even_inside_a_union() {
    let reader =
        format!("[\"null\",{}]", with_field(r#"{"name":"a","type":"int"},{"name":"b","type":"int"}"#));
    assert_eq!(
        reasons(&reader, &with_field(r#"{"name":"a","type":"long"}"#)),
        [
            "MISSING_UNION_BRANCH at /: no branch of the reader's union can read the writer's R",
            "TYPE_MISMATCH at R.a: the reader's int cannot read the writer's long",
            "READER_FIELD_MISSING_DEFAULT_VALUE at R.b: the writer lacks this field, and the reader has no default for it",
        ]
    );
}

#[test]
fn a_referenced_schema_stays_a_name_and_its_inner_types_may_be_repeated() {
    let inner = r#"{"type":"enum","name":"E","namespace":"x","symbols":["A"]}"#;
    let referenced = with_field(&format!(r#"{{"name":"e","type":{inner}}}"#)).replace("\"R\"", "\"x.Item\"");
    let references = [Referenced { name: "x.Item", text: &referenced }];
    let parse = |text: &str, references| Schema::parse(Format::Avro, text, references, Strictness::Strict);
    let text = with_field(r#"{"name":"a","type":"x.Item"},{"name":"b","type":"x.E"}"#);
    assert_eq!(parse(&text, &[]).err(), Some(ParseError::Unresolved("x.E".into())));
    let stored = parse(&text, &references).unwrap().text().to_owned();
    assert_eq!(stored, text.replace("\"x.E\"", inner));
    let schema = parse(&stored, &references).unwrap();
    assert_eq!(schema.decode(&payload(&[0, 0])).unwrap().to_string(), r#"{"a":{"e":"A"},"b":"A"}"#);
    assert_eq!(schema.record_name(&[]).as_deref(), Some("R"));
    assert!(parse(&stored.replace("\"A\"", "\"B\""), &references).is_err());
}

#[test]
fn a_shape_unwraps_nullable_types_and_ends_at_recursion() {
    let fields =
        r#"{"name":"next","type":["null","R"]},{"name":"u","aliases":["v"],"type":["int","null","string"]}"#;
    let record = |fields| Shape::Record { fields, open: false };
    let union = record(vec![Field::new("int", Shape::Int), Field::new("string", Shape::Text)]);
    let expected =
        vec![Field::new("next", Shape::Json), Field { aliases: vec!["v".into()], ..Field::new("u", union) }];
    assert_eq!(avro(&with_field(fields)).shape(&[]), Ok(record(expected)));
}

#[test]
fn a_header_wins_over_a_prefix_and_a_guid_is_the_md5_of_the_text() {
    let guid = Guid::of("abc", [], &[]);
    assert_eq!(guid.to_string(), "90015098-3cd2-4fb0-d696-3f7d28e17f72");
    assert_eq!((Guid::parse(&guid.to_string()), Guid::parse("+0")), (Some(guid), None));
    let (data, header) = ([0, 0, 0, 1, 0, 0, 9], SchemaId::Guid(guid).framing(Format::Protobuf, &[1, 2]));
    let frame = Frame::read(&data, None).unwrap();
    assert_eq!((frame.id, frame.payload(Format::Protobuf)), (SchemaId::Id(256), Ok(payload(&[9]))));
    let frame = Frame::read(&data, Some(&header)).unwrap();
    let found = frame.payload(Format::Protobuf).unwrap();
    assert_eq!((frame.id, found.indexes, found.bytes), (SchemaId::Guid(guid), vec![1, 2], &data[..]));
    assert_eq!(Frame::read(b"text", None).err(), Some(DecodeError::NoSchemaId));
}

#[test]
fn a_negative_message_index_is_an_error_for_that_record() {
    for data in [&[0, 0, 0, 0, 1, 2, 1][..], &[0, 0, 0, 0, 1, 1], &[0, 0, 0, 0, 1, 0xfe, 0xff, 0x7f]] {
        let found = Frame::read(data, None).unwrap().payload(Format::Protobuf);
        assert_eq!(found, Err(DecodeError::InvalidMessageIndexes));
    }
}

/// kafka-rest#1054
#[test]
fn a_number_keeps_its_value_or_is_refused() {
    let price = avro(r#"{"type":"bytes","logicalType":"decimal","precision":6,"scale":2}"#);
    assert_eq!(price.encode(&[], "19.99", JsonEncoding::Avro), Ok(1999u16.to_be_bytes().into()));
    assert!(price.encode(&[], r#""1999""#, JsonEncoding::Avro).is_err());
    assert!(avro(&price.text().replace('6', "18")).encode(&[], r#""19.99""#, JsonEncoding::Avro).is_err());
    let is_valid = |unscaled: i32| price.validate(&payload(&unscaled.to_be_bytes())).is_ok();
    assert_eq!([999_999, -999_999, 1_000_000, -1_000_000].map(is_valid), [true, true, false, false]);
    for (json, expected) in [
        ("12.0", Some(12)),
        ("-1.2e1", Some(-12)),
        ("0.0", Some(0)),
        ("9007199254740993.0", Some(9_007_199_254_740_993)),
        ("1.00000000000000000001", None),
        ("1e19", None),
    ] {
        assert_eq!(
            avro(r#""long""#).encode(&[], json, JsonEncoding::Plain).ok(),
            expected.map(generated::zigzag),
            "{json}"
        );
    }
}
