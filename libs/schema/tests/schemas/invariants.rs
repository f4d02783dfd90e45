//! What holds for any bytes. The targets in tests/fuzz/ use this file too.

use loggos_schema::{Format, Frame, JsonEncoding, JsonError, Payload, Policy, Schema, Strictness, Value};

/// A text that parses is stored as a text that parses, and can be compared and described.
pub fn schema(format: Format, text: &[u8]) {
    let Ok(text) = str::from_utf8(text) else { return };
    loggos_schema::outline(text);
    let is_valid = Schema::parse(format, text, &[], Strictness::Strict).is_ok();
    let Ok(schema) = Schema::parse(format, text, &[], Strictness::Lenient) else { return };
    for printed in [schema.text(), &schema.normalized()] {
        // Java's printing can change what a name without a namespace refers to.
        match Schema::parse(format, printed, &[], Strictness::Lenient) {
            Ok(stored) => drop(stored.incompatibilities(&schema, Policy::Strict)),
            Err(error) => assert!(format == Format::Avro && !is_valid, "{error}: {text}\n{printed}"),
        }
    }
    let _ = (schema.shape(&[]), schema.record_name(&[]), schema.descriptor(), schema.identity());
    data(&schema, &[2, 2, 2, 0, 0]);
}

/// What decodes prints as JSON and survives a round trip, and what encodes decodes.
pub fn data(schema: &Schema, bytes: &[u8]) {
    let payload = Payload { indexes: Vec::new(), bytes };
    let _ = schema.validate(&payload);
    let printed = schema.decode(&payload).map(|value| value.to_string());
    if let Ok(printed) = &printed {
        // The names of branches can make it deeper than a record may be.
        assert!(!matches!(Value::from_json(printed), Err(JsonError::Syntax { .. })), "{printed}");
        if let Ok(bytes) = &schema.encode(&[], printed, JsonEncoding::Plain) {
            let again = schema.decode(&Payload { indexes: Vec::new(), bytes });
            assert_eq!(again.map(|value| value.to_string()).as_ref(), Ok(printed));
        }
    }
    for json in printed.iter().map(String::as_str).chain(str::from_utf8(bytes)) {
        for encoding in [JsonEncoding::Plain, JsonEncoding::Avro] {
            if let Ok(bytes) = &schema.encode(&[], json, encoding) {
                let decoded = schema.decode(&Payload { indexes: Vec::new(), bytes });
                assert!(decoded.is_ok(), "{json}: {decoded:?}");
            }
        }
    }
}

/// A frame that is read can be written, in front of the data or in a header.
pub fn framing(bytes: &[u8]) {
    for header in [None, Some(bytes)] {
        let Ok(frame) = Frame::read(bytes, header) else { continue };
        for format in [Format::Avro, Format::Protobuf] {
            let Ok(payload) = frame.payload(format) else { continue };
            let written = [&frame.id.framing(format, &payload.indexes), payload.bytes].concat();
            let again = Frame::read(&written, None).expect("it was written");
            assert_eq!(
                (again.id, again.payload(format).map(|again| again.bytes)),
                (frame.id, Ok(payload.bytes))
            );
        }
    }
}
