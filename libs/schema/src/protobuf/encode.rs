//! Encodes JSON as the decoder prints it, or as Protobuf's own mapping has it: names in camel case, and
//! integers in strings.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::Type;

use super::types::{Field, Role, Types};
use crate::error::EncodeError;
use crate::number::{self, Decimal};
use crate::value::Value;

type Result<T> = std::result::Result<T, EncodeError>;

pub fn encode(types: &Types, at: usize, value: &Value<'_>) -> Result<Vec<u8>> {
    message(types, at, value).map_err(within(|| "$".into()))
}

fn mismatch(problem: impl ToString) -> EncodeError {
    EncodeError::Mismatch { path: String::new(), problem: problem.to_string() }
}

/// Puts a step in front of an error's path.
fn within(step: impl FnOnce() -> String) -> impl FnOnce(EncodeError) -> EncodeError {
    |error| match error {
        EncodeError::Mismatch { path, problem } => EncodeError::Mismatch { path: step() + &path, problem },
        other => other,
    }
}

fn message(types: &Types, at: usize, value: &Value<'_>) -> Result<Vec<u8>> {
    let message = &types.messages[at];
    let mut out = Vec::new();
    let parts = |(seconds, nanos): (i64, i32)| {
        vec![("seconds".into(), Value::Int(seconds)), ("nanos".into(), Value::Int(nanos.into()))]
    };

    // Only built-in messages are wrappers or `Json`, so their fields are known. Those of
    // `google.protobuf.Value` are null, number, string, bool, struct and list, in this order.
    let entries = match (message.role, value) {
        (Role::Wrapper, _) => {
            field(types, &message.fields[0], value, &mut out)?;
            return Ok(out);
        }
        (Role::Json, _) => {
            let (position, value) = match value {
                Value::Null => (0, &Value::Int(0)),
                Value::Text(_) => (2, value),
                Value::Bool(_) => (3, value),
                Value::Object(_) => (4, value),
                Value::List(_) => (5, value),
                _ => (1, value),
            };
            field(types, &message.fields[position], value, &mut out)?;
            return Ok(out);
        }
        (Role::Any, Value::Object(entries)) if value.get("@type").is_some() => return any(types, entries),
        (_, Value::Object(entries)) => entries,
        (Role::Timestamp, _) => {
            let time =
                value.as_str().and_then(|text| text.parse::<chrono::DateTime<chrono::FixedOffset>>().ok());
            let time = time.ok_or_else(|| mismatch("expected a time such as \"2024-01-31T12:00:00Z\""))?;
            &parts((time.timestamp(), time.timestamp_subsec_nanos() as i32))
        }
        (Role::Duration, _) => {
            let duration = value.as_str().and_then(|text| text.parse::<prost_types::Duration>().ok());
            let duration = duration.ok_or_else(|| mismatch("expected a duration such as \"1.5s\""))?;
            &parts((duration.seconds, duration.nanos))
        }
        (Role::Decimal, _) => &decimal(value).ok_or_else(|| mismatch("expected a decimal number"))?,
        _ => return Err(mismatch(format!("expected an object for {}", message.name))),
    };
    members(types, at, &mut entries.iter())
}

fn members<'a>(
    types: &Types,
    at: usize,
    entries: &mut dyn Iterator<Item = &'a (Cow<'a, str>, Value<'a>)>,
) -> Result<Vec<u8>> {
    let message = &types.messages[at];
    let mut out = Vec::new();
    let mut given = BTreeMap::new();
    let mut oneofs = BTreeSet::new();
    for (name, value) in entries {
        let error = |problem: String| within(|| format!(".{name}"))(mismatch(problem));
        let position = message.by_name.get(&**name);
        let position = *position.ok_or_else(|| error(format!("{} has no such field", message.name)))?;
        let own = &message.fields[position];
        let takes_null =
            own.is_message() && !own.is_repeated() && types.messages[own.target].role == Role::Json;
        if matches!(value, Value::Null) && !takes_null {
            continue;
        }

        if given.insert(position, (name, value)).is_some() {
            return Err(error("the field is given twice".into()));
        }
        if let Some(oneof) = &own.oneof
            && !oneofs.insert(oneof)
        {
            return Err(error(format!("another field of the oneof {oneof} is given")));
        }
    }

    for (position, (name, value)) in given {
        field(types, &message.fields[position], value, &mut out).map_err(within(|| format!(".{name}")))?;
    }
    Ok(out)
}

/// Packs an object with `@type`. A type with a JSON form of its own has that in `value`.
fn any(types: &Types, entries: &[(Cow<'_, str>, Value<'_>)]) -> Result<Vec<u8>> {
    let (urls, fields): (Vec<_>, Vec<_>) = entries.iter().partition(|(name, _)| name == "@type");
    let [(_, Value::Text(url))] = urls[..] else { return Err(mismatch("expected one string in @type")) };
    let at = types
        .packed(url)
        .ok_or_else(|| mismatch(format!("neither the schema nor its imports have {url}")))?;
    let content = match fields[..] {
        [(name, value)] if name == "value" && types.messages[at].role != Role::Plain => {
            message(types, at, value)?
        }
        _ => members(types, at, &mut fields.into_iter())?,
    };

    let mut out = Vec::new();
    write(1, WireType::LengthDelimited, url.as_bytes(), &mut out);
    if !content.is_empty() {
        write(2, WireType::LengthDelimited, &content, &mut out);
    }
    Ok(out)
}

fn field(types: &Types, field: &Field, value: &Value<'_>, out: &mut Vec<u8>) -> Result<()> {
    match (types.entry(field), value) {
        (Some([key, item]), Value::Object(entries)) => {
            for (name, value) in entries {
                let mut entry = Vec::new();
                for (part, value) in [(key, &Value::Text(name.clone())), (item, value)] {
                    let content = content(types, part, value).map_err(within(|| format!(".{name}")))?;
                    write(part.number, part.wire_type(), &content, &mut entry);
                }
                write(field.number, WireType::LengthDelimited, &entry, out);
            }
        }
        (Some(_), _) => return Err(mismatch("expected an object")),
        (None, Value::List(items)) if field.is_repeated() => {
            let mut packed = Vec::new();
            for (index, item) in items.iter().enumerate() {
                let content = content(types, field, item).map_err(within(|| format!("[{index}]")))?;
                if field.is_packed {
                    packed.extend(content);
                } else {
                    write(field.number, field.wire_type(), &content, out);
                }
            }
            if !packed.is_empty() {
                write(field.number, WireType::LengthDelimited, &packed, out);
            }
        }
        (None, _) if field.is_repeated() => return Err(mismatch("expected an array")),
        (None, _) => {
            let content = content(types, field, value)?;
            let is_zero =
                field.wire_type() != WireType::LengthDelimited && content.iter().all(|&byte| byte == 0);
            if field.has_presence || !(is_zero || content.is_empty()) {
                write(field.number, field.wire_type(), &content, out);
            }
        }
    }
    Ok(())
}

fn write(number: u32, wire_type: WireType, content: &[u8], out: &mut Vec<u8>) {
    encode_key(number, wire_type, out);
    if wire_type == WireType::LengthDelimited {
        encode_varint(content.len() as u64, out);
    }
    out.extend(content);
    if wire_type == WireType::StartGroup {
        encode_key(number, WireType::EndGroup, out);
    }
}

/// One value without its key and length.
fn content(types: &Types, field: &Field, value: &Value<'_>) -> Result<Vec<u8>> {
    if field.is_message() {
        return message(types, field.target, value);
    }
    scalar(types, field, value).ok_or_else(|| match field.kind {
        Type::Enum => mismatch("expected a name or a number of the enum"),
        Type::Bytes => mismatch("expected base64"),
        kind => mismatch(format!(
            "expected a value of type {}",
            kind.as_str_name()["TYPE_".len()..].to_lowercase()
        )),
    })
}

fn scalar(types: &Types, field: &Field, value: &Value<'_>) -> Option<Vec<u8>> {
    let zigzag = |number: i64| ((number << 1) ^ (number >> 63)) as u64;
    let bits = match field.kind {
        Type::String => return Some(value.as_str()?.into()),
        Type::Bytes => {
            let text = value.as_str()?.trim_end_matches('=').replace('-', "+").replace('_', "/");
            return STANDARD_NO_PAD.decode(text).ok();
        }
        Type::Bool => spelling(value).parse::<bool>().ok()?.into(),
        Type::Double => float(value, |number: &f64| number.is_finite())?.to_bits(),
        Type::Float => float(value, |number: &f32| number.is_finite())?.to_bits().into(),
        Type::Enum => {
            let named = value.as_str().and_then(|name| types.enums[field.target].numbers.get(name).copied());
            named.or_else(|| integer::<i32>(value))? as u64
        }
        Type::Int32 | Type::Sfixed32 => integer::<i32>(value)? as u64,
        Type::Int64 | Type::Sfixed64 => integer::<i64>(value)? as u64,
        Type::Uint32 | Type::Fixed32 => integer::<u32>(value)?.into(),
        Type::Uint64 | Type::Fixed64 => integer(value)?,
        Type::Sint32 => zigzag(integer::<i32>(value)?.into()),
        Type::Sint64 => zigzag(integer(value)?),
        Type::Message | Type::Group => return None,
    };

    let mut out = Vec::new();
    match field.wire_type() {
        WireType::SixtyFourBit => out.extend(bits.to_le_bytes()),
        WireType::ThirtyTwoBit => out.extend(&bits.to_le_bytes()[..4]),
        _ => encode_varint(bits, &mut out),
    }
    Some(out)
}

/// A number may also be in a string.
fn spelling(value: &Value<'_>) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn integer<T: TryFrom<i128>>(value: &Value<'_>) -> Option<T> {
    number::integer(&spelling(value))
}

/// A number that is too large does not become infinite.
fn float<T: std::str::FromStr>(value: &Value<'_>, is_finite: impl Fn(&T) -> bool) -> Option<T> {
    let text = spelling(value);
    text.parse().ok().filter(|number| is_finite(number) || ["NaN", "Infinity", "-Infinity"].contains(&&*text))
}

/// The fields of a `confluent.type.Decimal`.
fn decimal(value: &Value<'_>) -> Option<Vec<(Cow<'static, str>, Value<'static>)>> {
    let decimal = Decimal::parse(&spelling(value))?;
    Some(vec![
        ("value".into(), Value::Text(STANDARD_NO_PAD.encode(decimal.unscaled(None)).into())),
        ("precision".into(), Value::Int(decimal.precision() as i64)),
        ("scale".into(), Value::Int(decimal.scale.into())),
    ])
}
