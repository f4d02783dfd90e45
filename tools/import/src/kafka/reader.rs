//! Reads the fields of Kafka's stored records, in the classic and the flexible encoding (KIP-482). Pure.

use loggos_protocol::acl::InvalidValue;
use loggos_protocol::batch::BatchError;
use loggos_protocol::coding::{BufExt, VARINT_BYTES};
use loggos_protocol::ids::{BrokerId, Offset, TopicId};

/// Why a record of Kafka's can't be applied.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("a record is malformed")]
    Malformed,
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("{0} {1} is unknown; the formats up to Kafka 4.4 are supported")]
    Unknown(&'static str, i64),
    #[error("{0} version {1} is unknown; the formats up to Kafka 4.4 are supported")]
    UnknownVersion(&'static str, i64),
    #[error("an ACL can't be enforced: {0}")]
    Acl(#[from] InvalidValue),
    #[error("a record refers to a partition or topic that does not exist, with topic id {0}")]
    NoTopic(TopicId),
    #[error("the records from offset {0} are missing")]
    Gap(Offset),
    #[error("the snapshot has no footer")]
    NoFooter,
    #[error("the migration from ZooKeeper has not copied the metadata yet; import ZooKeeper's dataDir alone")]
    PreMigration,
}

pub type Decoded<T> = Result<T, DecodeError>;

pub struct Reader<'a> {
    bytes: &'a [u8],
    is_flexible: bool,
}

impl<'a> Reader<'a> {
    pub const fn classic(bytes: &'a [u8]) -> Self {
        Self { bytes, is_flexible: false }
    }

    pub const fn flexible(bytes: &'a [u8]) -> Self {
        Self { bytes, is_flexible: true }
    }

    /// Reads the version in front of a coordinator's value, and returns it with a reader for the rest.
    pub fn versioned(
        bytes: &'a [u8],
        name: &'static str,
        highest: i16,
        flexible: i16,
    ) -> Decoded<(i16, Self)> {
        let mut reader = Self::classic(bytes);
        match reader.i16()? {
            version if (0..=highest).contains(&version) => {
                Ok((version, Self { is_flexible: version >= flexible, ..reader }))
            }
            version => Err(DecodeError::UnknownVersion(name, version.into())),
        }
    }

    fn take(&mut self, count: usize) -> Decoded<&'a [u8]> {
        self.bytes.split_off(..count).ok_or(DecodeError::Malformed)
    }

    pub fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        self.bytes.try_get_array().map_err(|_| DecodeError::Malformed)
    }

    pub fn i8(&mut self) -> Decoded<i8> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Decoded<i16> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Decoded<i32> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Decoded<i64> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn topic_id(&mut self) -> Decoded<TopicId> {
        self.array().map(TopicId::from_bytes)
    }

    pub fn varint(&mut self) -> Decoded<u32> {
        self.bytes.try_get_varint::<VARINT_BYTES>().map(|value| value as u32).ok_or(DecodeError::Malformed)
    }

    /// A length, whose classic form `classic` reads; `None` for null.
    fn length(&mut self, classic: fn(&mut Self) -> Decoded<i32>) -> Decoded<Option<usize>> {
        Ok(match self.is_flexible {
            true => (self.varint()? as usize).checked_sub(1),
            false => usize::try_from(classic(self)?).ok(),
        })
    }

    pub fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let length = self.length(Self::i32)?.ok_or(DecodeError::Malformed)?;
        self.take(length)
    }

    pub fn nullable_string(&mut self) -> Decoded<Option<String>> {
        let Some(length) = self.length(|reader| reader.i16().map(i32::from))? else { return Ok(None) };
        Ok(Some(String::from_utf8_lossy(self.take(length)?).into_owned()))
    }

    pub fn string(&mut self) -> Decoded<String> {
        self.nullable_string()?.ok_or(DecodeError::Malformed)
    }

    /// Each item must take at least a byte, so that a false length ends with the input.
    pub fn nullable_list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Decoded<T>,
    ) -> Decoded<Option<Vec<T>>> {
        let length = self.length(Self::i32)?;
        length.map(|length| (0..length).map(|_| item(self)).collect::<Decoded<_>>()).transpose()
    }

    /// Null counts as empty.
    pub fn list<T>(&mut self, item: impl FnMut(&mut Self) -> Decoded<T>) -> Decoded<Vec<T>> {
        Ok(self.nullable_list(item)?.unwrap_or_default())
    }

    pub fn brokers(&mut self) -> Decoded<Option<Vec<BrokerId>>> {
        self.nullable_list(|reader| reader.i32().map(BrokerId::new))
    }

    /// The tagged fields at the end of a struct, each with a reader of its own.
    pub fn tags(&mut self) -> Decoded<Vec<(u32, Self)>> {
        let count = if self.is_flexible { self.varint()? } else { 0 };
        let mut field = || -> Decoded<(u32, Self)> {
            let tag = self.varint()?;
            let length = self.varint()?;
            Ok((tag, Self::flexible(self.take(length as usize)?)))
        };
        (0..count).map(|_| field()).collect()
    }
}
