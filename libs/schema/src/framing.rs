//! Confluent's wire format: byte 0 and an id, or byte 1 and a GUID, in front of the data or in a header.

use std::fmt;

use md5::{Digest, Md5};

use crate::error::DecodeError;
use crate::limits::SCHEMA_DEPTH;
use crate::options::Format;

pub const KEY_HEADER: &str = "__key_schema_id";
pub const VALUE_HEADER: &str = "__value_schema_id";

/// A schema's fingerprint, the same in every schema registry. It prints as a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guid(pub [u8; 16]);

impl Guid {
    /// From the stored text, the direct references (name, subject, version), and the bytes that stand for
    /// metadata and rules, which are empty without these.
    pub fn of<'a>(
        text: &str,
        references: impl IntoIterator<Item = (&'a str, &'a str, i32)>,
        metadata_and_rules: &[u8],
    ) -> Self {
        let mut hash = Md5::new();
        hash.update(text);
        for (name, subject, version) in references {
            hash.update(name);
            hash.update(subject);
            hash.update(version.to_be_bytes());
        }
        hash.update(metadata_and_rules);
        Self(hash.finalize().into())
    }

    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.replace('-', "");
        let is_hex = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex {
            return None;
        }

        let number = u128::from_str_radix(&digits, 16).ok()?;
        Some(Self(number.to_be_bytes()))
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        write!(formatter, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

/// How a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    Id(i32),
    Guid(Guid),
}

impl SchemaId {
    /// The bytes that go in front of the payload, or into the header.
    pub fn framing(self, format: Format, indexes: &[u32]) -> Vec<u8> {
        let mut out = match self {
            Self::Id(id) => [&[0][..], &id.to_be_bytes()].concat(),
            Self::Guid(guid) => [&[1][..], &guid.0].concat(),
        };
        if format == Format::Protobuf {
            let indexes = if indexes == [0] { &[] } else { indexes };
            write_zigzag(indexes.len() as i64, &mut out);
            indexes.iter().for_each(|&index| write_zigzag(index.into(), &mut out));
        }
        out
    }

    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => rest.split_first_chunk().map(|(id, rest)| (Self::Id(i32::from_be_bytes(*id)), rest)),
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(Guid(*guid)), rest)),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(formatter),
            Self::Guid(guid) => guid.fmt(formatter),
        }
    }
}

/// A key or value whose id has been read. What follows the id depends on the schema's format.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    pub id: SchemaId,
    after_id: &'a [u8],
    /// The whole data, if the id is in a header.
    data: Option<&'a [u8]>,
}

/// Data without its framing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Payload<'a> {
    /// The path to a Protobuf message among those of its schema. Empty means the first.
    pub indexes: Vec<u32>,
    pub bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    /// `header` is the value of the record's last [`KEY_HEADER`] or [`VALUE_HEADER`], which wins.
    pub fn read(data: &'a [u8], header: Option<&'a [u8]>) -> Result<Self, DecodeError> {
        let (id, after_id) = match header {
            Some(header) => SchemaId::split(header).ok_or(DecodeError::InvalidHeader)?,
            None => SchemaId::split(data).ok_or(DecodeError::NoSchemaId)?,
        };
        Ok(Self { id, after_id, data: header.map(|_| data) })
    }

    pub const fn is_in_header(&self) -> bool {
        self.data.is_some()
    }

    pub fn payload(&self, format: Format) -> Result<Payload<'a>, DecodeError> {
        let mut rest = self.after_id;
        let mut indexes = Vec::new();
        if format == Format::Protobuf {
            let mut next = || read_zigzag(&mut rest).ok().and_then(|number| u32::try_from(number).ok());
            let count = next().filter(|&count| count as usize <= SCHEMA_DEPTH);
            let read = count.and_then(|count| (0..count).map(|_| next()).collect());
            indexes = read.ok_or(DecodeError::InvalidMessageIndexes)?;
        }
        Ok(Payload { indexes, bytes: self.data.unwrap_or(rest) })
    }
}

#[inline]
pub(crate) fn read_zigzag(input: &mut &[u8]) -> Result<i64, DecodeError> {
    let available = input.len();
    match prost::encoding::decode_varint(input) {
        Ok(number) => Ok((number >> 1) as i64 ^ -((number & 1) as i64)),
        Err(_) if available < prost::encoding::encoded_len_varint(u64::MAX) => Err(DecodeError::Truncated),
        Err(_) => Err(DecodeError::Invalid("an integer is longer than 64 bits".into())),
    }
}

pub(crate) fn write_zigzag(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, out);
}
