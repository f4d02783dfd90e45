//! The producer API of the 2011 Kafka paper: a set of messages for a topic, with a choice of partitioner.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::TryJoinAll;
use loggos_protocol::ids::{PartitionId, TopicName};

use super::{Delivery, Producer, RecordMeta};
use crate::error::ClientError;
use crate::message::Message;
use crate::random::random;

/// How a set's partitions are chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// Each message by its key; those without one use the sticky partitioner.
    #[default]
    ByKey,
    /// The whole set goes to one random partition.
    Random,
    /// The whole set goes to this partition.
    Fixed(PartitionId),
}

/// Messages that are sent together, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageSet {
    messages: Vec<Message>,
    partitioner: Partitioner,
}

impl MessageSet {
    /// A set of these messages.
    pub fn new(messages: impl IntoIterator<Item = Message>) -> Self {
        Self { messages: messages.into_iter().collect(), partitioner: Partitioner::default() }
    }

    /// Sets the partitioner.
    #[must_use]
    pub const fn with_partitioner(mut self, partitioner: Partitioner) -> Self {
        self.partitioner = partitioner;
        self
    }

    /// The number of messages in the set.
    pub const fn len(&self) -> usize {
        self.messages.len()
    }

    /// Whether the set has no messages.
    pub const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl From<Message> for MessageSet {
    fn from(message: Message) -> Self {
        Self::new([message])
    }
}

impl FromIterator<Message> for MessageSet {
    fn from_iter<I: IntoIterator<Item = Message>>(messages: I) -> Self {
        Self::new(messages)
    }
}

/// The future of a queued set's partitions and offsets, in order.
#[derive(Debug)]
#[must_use = "a message may fail after it was queued"]
pub struct SetDelivery {
    all: TryJoinAll<Delivery>,
}

impl Future for SetDelivery {
    type Output = Result<Vec<RecordMeta>, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.all).poll(context)
    }
}

impl Producer {
    /// Queues a set of messages, or one, and returns the future of their offsets. Waits only while the topic
    /// is unknown or the buffer is full.
    ///
    /// # Errors
    /// Those of [`queue`](Self::queue); the messages before the failed one stay queued.
    pub async fn send(
        &self,
        topic: impl Into<TopicName>,
        set: impl Into<MessageSet>,
    ) -> Result<SetDelivery, ClientError> {
        let topic = topic.into();
        let set = set.into();
        let partition = match set.partitioner {
            Partitioner::ByKey => None,
            Partitioner::Fixed(partition) => Some(partition),
            Partitioner::Random => {
                let count = self.partition_count(&topic).await?;
                Some(PartitionId::new((random() % count.cast_unsigned()).cast_signed()))
            }
        };

        let mut deliveries = Vec::with_capacity(set.len());
        for message in set.messages {
            deliveries.push(self.queue(&topic, partition, message).await?);
        }
        Ok(SetDelivery { all: futures::future::try_join_all(deliveries) })
    }
}
