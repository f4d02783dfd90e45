//! Chooses the partition of a record whose input has no configured key. Pure.

use bytes::Bytes;
use loggos_client::Message;
use loggos_client::producer::of_key;
use loggos_protocol::ids::PartitionId;

pub const HOST_HEADER: &str = "host";

/// What decides a record's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// The key alone, as with any Kafka producer.
    Key,
    /// The `host` header and the key, which is the path.
    HostAndKey,
}

#[derive(Debug, Default)]
pub struct Partitioner {
    /// Records come in runs from one file, so the last choice saves most of the hashing.
    last: Option<Choice>,
}

#[derive(Debug)]
struct Choice {
    host: Bytes,
    key: Bytes,
    count: i32,
    partition: PartitionId,
}

impl Partitioner {
    /// The record's partition among `count`; `None` leaves the choice to the producer.
    ///
    /// The hash must stay the same across releases, or an upgrade would reorder the lines of a file.
    pub fn partition(&mut self, routing: Routing, message: &Message, count: i32) -> Option<PartitionId> {
        if routing == Routing::Key || count == 0 {
            return None;
        }

        let host = message.headers.iter().find(|header| header.key == HOST_HEADER)?.value.as_ref()?;
        let key = message.key.as_ref()?;
        if let Some(last) = &self.last
            && last.count == count
            && last.key == *key
            && last.host == *host
        {
            return Some(last.partition);
        }

        let partition = of_key(&[&host[..], &[0], &key[..]].concat(), count);
        self.last = Some(Choice { host: host.clone(), key: key.clone(), count, partition });
        Some(partition)
    }
}
