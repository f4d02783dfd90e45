//! A record between an input and the brokers, and the position that its delivery advances.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use loggos_client::Message;
use loggos_protocol::batch::RecordHeader;
use loggos_protocol::ids::{Timestamp, TopicName};

use crate::checkpoints::Checkpoint;
use crate::config::Key;
use crate::headers;
use crate::routing::{HOST_HEADER, Routing};
use crate::spool::Cursor;

/// The size of the buffers that the `offset` headers of a batch share.
const OFFSETS_BUFFER: usize = 256;
/// The most digits of an offset.
const OFFSET_DIGITS: usize = 20;

/// A record or a position, in the order of its input.
#[derive(Clone, Debug)]
pub struct Item {
    /// A record and its topic; absent if the item only advances a position.
    pub record: Option<(TopicName, Message)>,
    pub routing: Routing,
    /// The position that its delivery advances.
    pub origin: Origin,
    /// Whether the spool holds it.
    pub in_spool: bool,
}

impl Item {
    /// An item without a record, which isn't in the spool unless it is the spool's own position.
    pub const fn position(origin: Origin) -> Self {
        let in_spool = matches!(origin, Origin::Spool(_) | Origin::None);
        Self { record: None, routing: Routing::Key, origin, in_spool }
    }

    /// The length of its record's value with a line end; 0 without a record.
    pub fn line_bytes(&self) -> u64 {
        self.record.as_ref().map_or(0, |(_, message)| message.value.as_ref().map_or(0, Bytes::len) as u64 + 1)
    }
}

pub type ItemBatch = Vec<Item>;

/// A batch of an input that can be read again: files or the journal.
#[derive(Debug)]
pub struct FileBatch {
    pub items: ItemBatch,
    /// When its oldest line was read, or when that line's file was rotated, if that was earlier.
    pub waiting_since: Instant,
}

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
    fixed: headers::Fixed,
}

impl Stamp {
    pub fn new(topic: TopicName, host: &str, path: &str, key: Key, fixed: &headers::Fixed) -> Self {
        let host = Bytes::copy_from_slice(host.as_bytes());
        let path = Bytes::copy_from_slice(path.as_bytes());
        Self { topic, host, path, key, fixed: Arc::clone(fixed) }
    }

    /// The file, listener or unit that the records come from.
    pub fn path(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.path)
    }

    /// Begins a batch of records that share their `time`.
    pub fn at(&self, time: Timestamp) -> Stamper<'_> {
        Stamper { stamp: self, time, time_text: time.raw().to_string().into(), offsets: BytesMut::new() }
    }
}

/// Makes the records of one batch. They share the memory of their headers, which saves allocations.
pub struct Stamper<'a> {
    stamp: &'a Stamp,
    time: Timestamp,
    time_text: Bytes,
    offsets: BytesMut,
}

impl Stamper<'_> {
    /// A record with the standard headers, followed by `more` and the fixed ones. It advances no position.
    pub fn item(
        &mut self,
        text: Bytes,
        offset: u64,
        more: impl IntoIterator<Item = (&'static str, Bytes)>,
    ) -> Item {
        if self.offsets.capacity() < OFFSET_DIGITS {
            self.offsets = BytesMut::with_capacity(OFFSETS_BUFFER);
        }
        write!(self.offsets, "{offset}").expect("the buffer has room");

        let Stamp { topic, host, path, key, fixed } = self.stamp;
        let header =
            |(name, value): (&'static str, Bytes)| RecordHeader { key: name.into(), value: Some(value) };
        let more = more.into_iter();
        let mut headers = Vec::with_capacity(4 + more.size_hint().0 + fixed.len());
        headers.push(header((HOST_HEADER, host.clone())));
        headers.push(header(("path", path.clone())));
        headers.push(header(("offset", self.offsets.split().freeze())));
        headers.push(header(("time", self.time_text.clone())));
        headers.extend(more.map(header));
        if !fixed.is_empty() {
            headers.extend_from_slice(fixed);
        }

        let (key, routing) = match key {
            Key::Unset => (Some(path.clone()), Routing::HostAndKey),
            Key::Path => (Some(path.clone()), Routing::Key),
            Key::Host => (Some(host.clone()), Routing::Key),
            Key::None => (None, Routing::Key),
        };
        let message = Message { key, value: Some(text), headers, timestamp: Some(self.time) };
        Item { record: Some((topic.clone(), message)), routing, origin: Origin::None, in_spool: false }
    }
}

/// A record's approximate size in memory.
pub fn weight(message: &Message) -> usize {
    let text = message.value.as_ref().map_or(0, Bytes::len) + message.key.as_ref().map_or(0, Bytes::len);
    let header = |header: &RecordHeader| header.key.len() + header.value.as_ref().map_or(0, Bytes::len);
    text + message.headers.iter().map(header).sum::<usize>() + ITEM_OVERHEAD
}

/// An item's memory overhead.
pub const ITEM_OVERHEAD: usize = 256;
