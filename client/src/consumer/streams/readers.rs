//! A member's streams, and which of them are being read. Only those are registered, so the group gives the
//! partitions of the others to streams that work.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::TopicName;

use super::assignment::Subscription;
use crate::consumer::prefetch::Chunks;

#[derive(Default)]
pub struct Readers(BTreeMap<TopicName, Streams>);

struct Streams {
    queues: Vec<Chunks>,
    /// The indexes of the live ones. The group numbers a stream by its place here.
    live: Vec<usize>,
}

impl Readers {
    pub fn add(&mut self, topic: TopicName, queues: Vec<Chunks>) {
        self.0.insert(topic, Streams { live: (0..queues.len()).collect(), queues });
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.0.keys()
    }

    pub fn subscription(&self) -> Subscription {
        let counts = self.0.iter().map(|(topic, streams)| (topic.clone(), streams.live.len()));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// The stream that has this number in the group, with its index for the application.
    pub fn get(&self, topic: &TopicName, number: usize) -> Option<(usize, &Chunks)> {
        let streams = self.0.get(topic)?;
        streams.live.get(number).map(|&index| (index, &streams.queues[index]))
    }

    /// Takes out the streams that have not been polled for their `limit`, and takes back those that are
    /// polled again. Returns the topics whose streams have changed.
    pub fn review(&mut self, limit: impl Fn(&Chunks) -> Duration) -> Vec<TopicName> {
        let mut changed = Vec::new();
        for (topic, Streams { queues, live }) in &mut self.0 {
            let is_live = |index: &usize| queues[*index].unattended_for() < limit(&queues[*index]);
            let live_now: Vec<_> = (0..queues.len()).filter(is_live).collect();
            for stream in live.iter().filter(|index| !live_now.contains(index)) {
                tracing::warn!(%topic, stream, "a message stream was dropped or is not polled; giving up its partitions");
            }
            if *live != live_now {
                *live = live_now;
                changed.push(topic.clone());
            }
        }
        changed
    }
}
