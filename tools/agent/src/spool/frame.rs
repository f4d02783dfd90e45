//! The frames of a spool's files: length (4 bytes, big-endian), length of the topic's name (2), the name, and
//! a v2 record batch, whose CRC shows whether the frame is intact. Pure.

use bytes::Bytes;
use loggos_client::Message;
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, Compression, RecordView, records};
use loggos_protocol::ids::{ProducerEpoch, Timestamp, TopicName};

use crate::routing::Routing;

/// The producer epoch that marks a batch with [`Routing::HostAndKey`]. A spooled batch has no producer, so
/// the field is free. The CRC covers it, and releases up to 0.5.0 ignore it.
const HOST_AND_KEY: ProducerEpoch = ProducerEpoch::new(1);

/// Records that share their topic and their routing.
#[derive(Debug)]
pub struct Frame {
    pub topic: TopicName,
    pub routing: Routing,
    pub messages: Vec<Message>,
}

pub fn encode(topic: &TopicName, routing: Routing, messages: &[&Message]) -> Vec<u8> {
    let mut batch =
        BatchBuilder::new(BatchOptions { compression: Compression::Lz4, ..BatchOptions::default() });
    for message in messages {
        batch.push(&RecordView {
            timestamp: message.timestamp.unwrap_or(Timestamp::NONE),
            key: message.key.as_deref(),
            value: message.value.as_deref(),
            headers: &message.headers,
        });
    }

    let mut batch = batch.build();
    if routing == Routing::HostAndKey {
        batch.header.producer_epoch = HOST_AND_KEY;
    }
    batch.seal();
    let batch = batch.to_bytes();

    let name = topic.as_str().as_bytes();
    let length = u32::try_from(2 + name.len() + batch.len()).expect("a frame is a few lines");
    let mut frame = Vec::with_capacity(length as usize + 4);
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&u16::try_from(name.len()).expect("a topic's name is short").to_be_bytes());
    frame.extend_from_slice(name);
    frame.extend_from_slice(&batch);
    frame
}

/// Decodes what follows a frame's length; `None` if it is corrupt.
pub fn decode(body: &Bytes) -> Option<Frame> {
    let (name, batch) = split(body)?;
    let routing =
        if batch.header.producer_epoch == HOST_AND_KEY { Routing::HostAndKey } else { Routing::Key };

    let mut messages = Vec::new();
    for record in records(&batch).ok()? {
        let record = record.ok()?;
        let key = record.key;
        let value = record.value;
        let headers = record.headers;
        messages.push(Message { key, value, headers, timestamp: Some(record.timestamp) });
    }
    Some(Frame { topic: TopicName::new(name), routing, messages })
}

/// Checks what follows a frame's length, without the cost of decoding its records.
pub fn is_intact(body: &Bytes) -> bool {
    split(body).is_some()
}

/// The topic's name and the batch, if its CRC is right.
fn split(body: &Bytes) -> Option<(&str, Batch)> {
    let length = usize::from(u16::from_be_bytes(body.get(..2)?.try_into().ok()?));
    let name = std::str::from_utf8(body.get(2..2 + length)?).ok().filter(|name| TopicName::is_valid(name))?;
    let batch = Batch::from_bytes(&body.slice(2 + length..)).ok()?;
    batch.check_crc().ok()?;
    Some((name, batch))
}
