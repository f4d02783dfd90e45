//! The broker's end of one connection: delays, stalls, lost messages, and its fetch session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use loggos_protocol::frame::FrameDecoder;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_protocol::kafka::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_protocol::kafka::{ApiKey, ErrorCode, decode_request, encode_response};
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::log::Key;
use super::model::{World, topic_name};

struct Peer {
    world: World,
    broker: i32,
    client: String,
    session_epoch: i32,
    session: BTreeMap<Key, FetchPartition>,
}

pub fn dial(world: &World, address: &str, client: &str) -> DuplexStream {
    let broker = address.strip_prefix("model:").and_then(|id| id.parse().ok()).expect("a broker");
    let (near, far) = tokio::io::duplex(1 << 16);
    let peer = Peer {
        world: Arc::clone(world),
        broker,
        client: client.to_owned(),
        session_epoch: 0,
        session: BTreeMap::new(),
    };
    tokio::spawn(peer.serve(far));
    near
}

impl Peer {
    /// Returning closes the connection.
    async fn serve(mut self, mut stream: DuplexStream) -> Option<()> {
        let decoder = FrameDecoder::default();
        let mut buffer = BytesMut::with_capacity(4096);
        loop {
            stream.read_buf(&mut buffer).await.ok().filter(|count| *count > 0)?;
            let sent = Instant::now();
            while let Some(frame) = decoder.decode(&mut buffer).expect("frames") {
                let request = decode_request(frame).expect("a request");
                self.travel().await?;
                let response = match request.header.key() {
                    ApiKey::Fetch => {
                        let response = self.fetch(request.decode().expect("a body")).await;
                        encode_response(&request.header, &response).expect("an encodable response")
                    }
                    // The protocol can't tell an overtaken heartbeat from a new one.
                    ApiKey::ConsumerGroupHeartbeat if self.is_overtaken(sent) => return None,
                    _ => self.world.lock().respond(self.broker, &self.client, &request),
                };
                self.travel().await?;
                stream.write_all(&response).await.ok()?;
            }
        }
    }

    fn is_overtaken(&self, sent: Instant) -> bool {
        let mut model = self.world.lock();
        let newest = model.newest_heartbeat.entry(self.client.clone()).or_insert(sent);
        *newest = sent.max(*newest);
        *newest > sent
    }

    /// Delays a message, or loses it.
    async fn travel(&self) -> Option<()> {
        let latency = self.world.lock().rng.random_range(1..20);
        sleep(Duration::from_millis(latency)).await;
        for name in [&self.broker.to_string(), &self.client] {
            let until = self.world.lock().silent.get(name).copied();
            if let Some(until) = until {
                sleep_until(until).await;
            }
        }
        (!self.world.lock().glitches()).then_some(())
    }

    async fn fetch(&mut self, request: FetchRequest) -> FetchResponse {
        if request.session_epoch <= 0 {
            self.session.clear();
        } else if request.session_epoch != self.session_epoch || self.world.lock().glitches() {
            return FetchResponse::default().with_error_code(ErrorCode::FETCH_SESSION_ID_NOT_FOUND.raw());
        }
        self.session_epoch = request.session_epoch + 1;
        for topic in request.topics {
            self.session
                .extend(topic.partitions.into_iter().map(|entry| ((topic.topic_id, entry.partition), entry)));
        }
        for topic in request.forgotten_topics_data {
            self.session.retain(|(id, index), _| *id != topic.topic_id || !topic.partitions.contains(index));
        }
        let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms as u64);
        let appended = Arc::clone(&self.world.lock().appended);
        loop {
            let mut topics: Vec<_> = self.session.iter().map(|(key, entry)| self.read(*key, entry)).collect();
            if topics.iter().any(has_news) || timeout_at(deadline, appended.notified()).await.is_err() {
                topics.retain(|topic| request.session_epoch <= 0 || has_news(topic));
                return FetchResponse::default().with_session_id(1).with_responses(topics);
            }
        }
    }

    fn read(&self, (id, index): Key, entry: &FetchPartition) -> FetchableTopicResponse {
        let mut model = self.world.lock();
        let read = match id.is_nil() || id == model.topic_id {
            true => model.led_by(self.broker, index).and_then(|log| log.read(entry)),
            false => Err(ErrorCode::UNKNOWN_TOPIC_ID),
        };
        let mut data = read.unwrap_or_else(|code| PartitionData::default().with_error_code(code.raw()));
        if let Some(records) = data.records.as_mut().filter(|records| !records.is_empty() && model.glitches())
        {
            let mut corrupt = records.to_vec();
            corrupt[records.len() - 2] ^= 1;
            *records = corrupt.into();
        }
        let topic = FetchableTopicResponse::default().with_partitions(vec![data.with_partition_index(index)]);
        if id.is_nil() { topic.with_topic(topic_name()) } else { topic.with_topic_id(id) }
    }
}

fn has_news(topic: &FetchableTopicResponse) -> bool {
    let data = &topic.partitions[0];
    data.error_code != 0
        || data.diverging_epoch.end_offset >= 0
        || data.records.as_ref().is_some_and(|records| !records.is_empty())
}
