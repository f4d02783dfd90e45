//! A record between an input and the brokers, and the position that its delivery advances.

use std::sync::Arc;

use bytes::Bytes;
use loggos_client::Message;
use loggos_protocol::batch::RecordHeader;
use loggos_protocol::ids::{Timestamp, TopicName};

use crate::checkpoints::Checkpoint;
use crate::config::Key;
use crate::spool::Cursor;

/// A record or a position, in the order of its input.
#[derive(Clone, Debug)]
pub struct Item {
    /// A record and its topic; absent if the item only advances a position.
    pub record: Option<(TopicName, Message)>,
    /// The position that its delivery advances.
    pub origin: Origin,
    /// Whether the spool holds it.
    pub in_spool: bool,
}

pub type ItemBatch = Vec<Item>;

/// The position that a delivery advances.
#[derive(Clone, Debug, Default)]
pub enum Origin {
    /// None: the input can't be read twice, or a later item of the batch advances the position.
    #[default]
    None,
    File(Box<Checkpoint>),
    Journal {
        /// Which journal.
        input: Arc<str>,
        /// The entry's `__CURSOR`.
        cursor: Arc<str>,
    },
    /// The spool's read position.
    Spool(Cursor),
}

/// The topic, key and headers that all records of one source share.
#[derive(Clone, Debug)]
pub struct Stamp {
    topic: TopicName,
    host: Bytes,
    path: Bytes,
    key: Key,
}

impl Stamp {
    pub fn new(topic: TopicName, host: &str, path: &str, key: Key) -> Self {
        let host = Bytes::copy_from_slice(host.as_bytes());
        let path = Bytes::copy_from_slice(path.as_bytes());
        Self { topic, host, path, key }
    }

    /// A record with the standard headers, followed by `more`.
    pub fn item(
        &self,
        text: Bytes,
        offset: u64,
        time: Timestamp,
        more: impl IntoIterator<Item = (&'static str, Bytes)>,
        origin: Origin,
    ) -> Item {
        let header =
            |(name, value): (&'static str, Bytes)| RecordHeader { key: name.into(), value: Some(value) };
        let mut headers = Vec::with_capacity(5);
        headers.push(header(("host", self.host.clone())));
        headers.push(header(("path", self.path.clone())));
        headers.push(header(("offset", offset.to_string().into())));
        headers.push(header(("time", time.raw().to_string().into())));
        headers.extend(more.into_iter().map(header));

        let key = match self.key {
            Key::Path => Some(self.path.clone()),
            Key::Host => Some(self.host.clone()),
            Key::None => None,
        };
        let message = Message { key, value: Some(text), headers, timestamp: Some(time) };
        Item { record: Some((self.topic.clone(), message)), origin, in_spool: false }
    }
}

/// A record's approximate size in memory.
pub fn weight(message: &Message) -> usize {
    let text = message.value.as_ref().map_or(0, Bytes::len) + message.key.as_ref().map_or(0, Bytes::len);
    let header = |header: &RecordHeader| header.key.len() + header.value.as_ref().map_or(0, Bytes::len);
    text + message.headers.iter().map(header).sum::<usize>() + ITEM_OVERHEAD
}

/// A record's memory overhead.
const ITEM_OVERHEAD: usize = 256;
