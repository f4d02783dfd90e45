//! Decodes the wire format. Fields have their declared names. An absent field is left out, unless absence
//! means zero or empty. What Protobuf's libraries drop silently is dropped and reported.

use std::borrow::Cow;
use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::{Label, Type};

use super::types::{Field, Role, Types};
use crate::error::DecodeError;
use crate::limits::Budget;
use crate::number::DECIMAL_MAX;
use crate::value::{Partial, Value};

const NANOS: i64 = 1_000_000_000;

type Result<T> = std::result::Result<T, DecodeError>;

pub fn decode<'a>(types: &'a Types, message: usize, bytes: &'a [u8]) -> Result<Partial<'a>> {
    let mut decoder = Decoder { types, budget: Budget::default(), skipped: None };
    let value = decoder.message(message, &mut [bytes].into_iter(), 0)?;
    Ok(Partial { value, skipped: decoder.skipped })
}

/// One occurrence of a field.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Absent,
    Number(u64),
    Bytes(&'a [u8]),
}

struct Decoder<'a> {
    types: &'a Types,
    budget: Budget,
    skipped: Option<String>,
}

fn invalid(problem: impl ToString) -> DecodeError {
    DecodeError::Invalid(problem.to_string())
}

impl<'a> Decoder<'a> {
    #[cold]
    fn skip(&mut self, reason: std::fmt::Arguments<'_>) {
        self.skipped.get_or_insert_with(|| reason.to_string());
    }

    /// Reads what follows a key.
    fn read(
        &mut self,
        number: u32,
        wire_type: WireType,
        input: &mut &'a [u8],
        depth: usize,
    ) -> Result<Wire<'a>> {
        self.budget.value(depth)?;
        let mut take = |len| input.split_off(..len).ok_or(DecodeError::Truncated);
        let little_endian = |bytes: &[u8]| bytes.iter().rfold(0, |sum, &byte| sum << 8 | u64::from(byte));
        Ok(match wire_type {
            WireType::SixtyFourBit => Wire::Number(little_endian(take(8)?)),
            WireType::ThirtyTwoBit => Wire::Number(little_endian(take(4)?)),
            WireType::Varint => Wire::Number(varint(input)?),
            WireType::LengthDelimited => {
                let len = usize::try_from(varint(input)?).unwrap_or(usize::MAX);
                Wire::Bytes(input.split_off(..len).ok_or(DecodeError::Truncated)?)
            }
            WireType::StartGroup => {
                let start = *input;
                loop {
                    let content = &start[..start.len() - input.len()];
                    match key(input)? {
                        (inner, WireType::EndGroup) if inner == number => break Wire::Bytes(content),
                        (inner, wire_type) => self.read(inner, wire_type, input, depth + 1)?,
                    };
                }
            }
            WireType::EndGroup => return Err(invalid(format!("the group {number} ends but never began"))),
        })
    }

    /// The occurrences that count, by the position of their field.
    fn occurrences(
        &mut self,
        at: usize,
        parts: &mut dyn Iterator<Item = &'a [u8]>,
        depth: usize,
    ) -> Result<Vec<(usize, Wire<'a>)>> {
        let message = &self.types.messages[at];
        let mut found: Vec<_> = message.implicit.iter().map(|&position| (position, Wire::Absent)).collect();
        // The last field of each oneof, and the occurrence from which on it has been that one.
        let mut chosen = BTreeMap::new();
        for mut input in parts {
            while !input.is_empty() {
                let (number, wire_type) = key(&mut input)?;
                let wire = self.read(number, wire_type, &mut input, depth + 1)?;
                let Ok(position) = message.fields.binary_search_by_key(&number, |field| field.number) else {
                    self.skip(format_args!("the schema of {} has no field {number}", message.name));
                    continue;
                };

                let field = &message.fields[position];
                let is_packable = field.is_repeated() && field.kind != Type::Group;
                match wire {
                    _ if wire_type == field.wire_type() => found.push((position, wire)),
                    Wire::Bytes(mut packed) if is_packable && wire_type == WireType::LengthDelimited => {
                        while !packed.is_empty() {
                            let item = self.read(number, field.wire_type(), &mut packed, depth + 1)?;
                            found.push((position, item));
                        }
                    }
                    _ => {
                        return Err(invalid(format!(
                            "{}.{} has another wire type",
                            message.name, field.name
                        )));
                    }
                }

                if let Some(oneof) = &field.oneof
                    && chosen.get(oneof).is_none_or(|&(last, _)| last != position)
                {
                    chosen.insert(oneof, (position, found.len()));
                }
            }
        }

        // Setting a member of a oneof clears the others, so only the last member's final run remains. Both
        // `count` and `since` count from 1.
        if !chosen.is_empty() {
            let mut count = 0;
            found.retain(|&(position, _)| {
                count += 1;
                let choice = message.fields[position].oneof.as_ref().and_then(|oneof| chosen.get(oneof));
                choice.is_none_or(|&(_, since)| count >= since)
            });
            if found.len() < count {
                self.skip(format_args!("a oneof of {} has several fields set", message.name));
            }
        }

        found.sort_by_key(|&(position, _)| position);
        Ok(found)
    }

    /// A message that occurs several times is the sum of those `parts`.
    fn message(
        &mut self,
        at: usize,
        parts: &mut dyn Iterator<Item = &'a [u8]>,
        depth: usize,
    ) -> Result<Value<'a>> {
        let message = &self.types.messages[at];
        let found = self.occurrences(at, parts, depth)?;
        let mut entries = Vec::with_capacity(message.implicit.len());
        for occurrences in found.chunk_by(|one, next| one.0 == next.0) {
            let field = &message.fields[occurrences[0].0];
            if let [(_, Wire::Absent)] = occurrences {
                self.budget.value(depth + 1)?;
                if field.label == Some(Label::Required) {
                    return Err(invalid(format!(
                        "the required field {}.{} is missing",
                        message.name, field.name
                    )));
                }
            }
            self.budget.bytes(field.name.len())?;
            entries.push((Cow::Borrowed(&*field.name), self.field(field, occurrences, depth + 1)?));
        }

        match message.role {
            Role::Plain | Role::MapEntry => Ok(Value::Object(entries)),
            Role::Any => self.any(entries, depth),
            role => self.well_known(role, entries),
        }
    }

    /// Unpacks an `Any`. One that can't be unpacked keeps its two fields, which loses nothing.
    fn any(&mut self, entries: Vec<(Cow<'a, str>, Value<'a>)>, depth: usize) -> Result<Value<'a>> {
        let [(_, Value::Text(url)), (_, Value::Bytes(Cow::Borrowed(bytes)))] = &entries[..] else {
            return Ok(Value::Object(entries));
        };
        let Some(at) = self.types.packed(url) else { return Ok(Value::Object(entries)) };

        let mut unpacked = vec![("@type".into(), Value::Text(url.clone()))];
        match self.message(at, &mut [*bytes].into_iter(), depth + 1) {
            Ok(Value::Object(fields)) if self.types.messages[at].role == Role::Plain => {
                unpacked.extend(fields)
            }
            Ok(value) => unpacked.push(("value".into(), value)),
            Err(DecodeError::Invalid(_) | DecodeError::Truncated) => return Ok(Value::Object(entries)),
            Err(limit) => return Err(limit),
        }
        Ok(Value::Object(unpacked))
    }

    fn field(
        &mut self,
        field: &'a Field,
        occurrences: &[(usize, Wire<'a>)],
        depth: usize,
    ) -> Result<Value<'a>> {
        if !field.is_repeated() {
            return self.single(field, occurrences, depth);
        }

        let present = occurrences.chunks(1).filter(|one| !matches!(one[0].1, Wire::Absent));
        let items = present.map(|one| self.single(field, one, depth)).collect::<Result<Vec<_>>>()?;
        if self.types.entry(field).is_none() {
            return Ok(Value::List(items));
        }

        let count = items.len();
        let entries = items.into_iter().filter_map(|entry| {
            let Value::Object(pair) = entry else { return None };
            match <[_; 2]>::try_from(pair).ok()? {
                [(_, Value::Text(key)), (_, value)] => Some((key, value)),
                [(_, key), (_, value)] => Some((key.to_string().into(), value)),
            }
        });
        let unique: BTreeMap<_, _> = entries.collect();
        if unique.len() < count {
            self.skip(format_args!("the map {} has a key twice", field.name));
        }
        Ok(Value::Object(unique.into_iter().collect()))
    }

    fn single(
        &mut self,
        field: &'a Field,
        occurrences: &[(usize, Wire<'a>)],
        depth: usize,
    ) -> Result<Value<'a>> {
        let split = |&(_, wire): &(usize, Wire<'a>)| match wire {
            Wire::Absent => (0, &[][..]),
            Wire::Number(number) => (number, &[][..]),
            Wire::Bytes(bytes) => (0, bytes),
        };
        let (number, bytes) = occurrences.last().map(split).unwrap_or_default();
        let zigzag = |number: u64| (number >> 1) as i64 ^ -((number & 1) as i64);

        let value = match field.kind {
            Type::Message | Type::Group => {
                return self.message(field.target, &mut occurrences.iter().map(|one| split(one).1), depth);
            }
            Type::Bool => Value::Bool(number != 0),
            Type::Double => Value::Double(f64::from_bits(number)),
            Type::Float => Value::Float(f32::from_bits(number as u32)),
            Type::Int32 | Type::Sfixed32 => Value::Int((number as i32).into()),
            Type::Int64 | Type::Sfixed64 => Value::Int(number as i64),
            Type::Uint32 | Type::Fixed32 => Value::Int((number as u32).into()),
            Type::Uint64 | Type::Fixed64 => Value::Unsigned(number),
            Type::Sint32 => Value::Int(zigzag((number as u32).into())),
            Type::Sint64 => Value::Int(zigzag(number)),
            Type::Bytes => Value::Bytes(bytes.into()),
            Type::String => match str::from_utf8(bytes) {
                Ok(text) => Value::Text(text.into()),
                Err(_) => return Err(invalid(format!("the string {} is not UTF-8", field.name))),
            },
            Type::Enum => Value::Text(match self.types.enums[field.target].names.get(&(number as i32)) {
                Some(name) => name.into(),
                None => (number as i32).to_string().into(),
            }),
        };

        let fits = match field.kind {
            Type::Bool => number <= 1,
            Type::Int32 | Type::Enum => i32::try_from(number as i64).is_ok(),
            Type::Uint32 | Type::Sint32 => u32::try_from(number).is_ok(),
            _ => true,
        };
        if !fits {
            self.skip(format_args!("the number in {} is too large for its type", field.name));
        } else if let [.., (_, Wire::Number(_) | Wire::Bytes(_)), _] = occurrences {
            self.skip(format_args!("{} is not repeated, but has several values", field.name));
        }
        self.budget.bytes(value.as_str().map_or(bytes.len(), str::len))?;
        Ok(value)
    }

    fn well_known(&mut self, role: Role, mut entries: Vec<(Cow<'a, str>, Value<'a>)>) -> Result<Value<'a>> {
        Ok(match (role, &entries[..]) {
            (Role::Timestamp, &[(_, Value::Int(seconds)), (_, Value::Int(nanos @ 0..NANOS))]) => {
                let printable = DateTime::<Utc>::MIN_UTC.timestamp()..=DateTime::<Utc>::MAX_UTC.timestamp();
                if printable.contains(&seconds) {
                    Value::Timestamp { seconds, nanos: nanos as u32, utc: true }
                } else {
                    Value::Object(entries)
                }
            }
            (Role::Duration, &[(_, Value::Int(seconds)), (_, Value::Int(nanos))])
                if nanos.abs() < NANOS && seconds.signum() * nanos >= 0 =>
            {
                let all = i128::from(seconds) * i128::from(NANOS) + i128::from(nanos);
                let sign = if all < 0 { "-" } else { "" };
                let all = all.abs();
                let text = format!("{sign}{}.{:09}", all / i128::from(NANOS), all % i128::from(NANOS));
                Value::Text(format!("{}s", text.trim_end_matches('0').trim_end_matches('.')).into())
            }
            (Role::Decimal, [(_, Value::Bytes(unscaled)), _, (_, Value::Int(scale))])
                if unscaled.len().max(scale.unsigned_abs() as usize) <= DECIMAL_MAX =>
            {
                self.budget.bytes(scale.unsigned_abs() as usize + 2 * unscaled.len())?;
                let decimal = Value::Decimal { unscaled: unscaled.clone(), scale: *scale.max(&0) as u32 };
                if *scale < 0 { Value::Number(format!("{decimal}e{}", -scale).into()) } else { decimal }
            }
            (Role::Timestamp, _) => return Err(invalid("a timestamp's nanoseconds are out of range")),
            (Role::Json, [(name, Value::Text(symbol))]) if name == "null_value" && symbol == "NULL_VALUE" => {
                Value::Null
            }
            (Role::Json, kind)
                if kind.iter().all(|(name, value)| {
                    name == "null_value" || matches!(value, Value::Double(number) if !number.is_finite())
                }) =>
            {
                self.skip(format_args!("a google.protobuf.Value has no form in JSON"));
                Value::Null
            }
            (Role::Json | Role::Wrapper, _) => entries.pop().map_or(Value::Null, |(_, value)| value),
            _ => Value::Object(entries),
        })
    }
}

fn varint(input: &mut &[u8]) -> Result<u64> {
    let is_truncated = input.len() < 10;
    decode_varint(input).map_err(|_| {
        if is_truncated { DecodeError::Truncated } else { invalid("an integer is longer than 64 bits") }
    })
}

fn key(input: &mut &[u8]) -> Result<(u32, WireType)> {
    decode_key(input).map_err(|_| invalid("a field's number or wire type is invalid"))
}
