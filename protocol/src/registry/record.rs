//! Every node's value as JSON, with the fields and versions of Kafka 3.9. Unknown fields are ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::endpoints::{Endpoint, Endpoints, REPLICATION};
use super::placement::PlacementNotes;
use crate::address;
use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};

/// A node's value that can't be decoded.
#[derive(Debug, Error)]
#[error("{what}: {reason}")]
pub struct RecordError {
    /// The expected kind of record.
    pub what: &'static str,
    /// The defect.
    pub reason: String,
}

/// A value of a node.
pub trait Record: Serialize + for<'de> Deserialize<'de> {
    /// The record's name in error messages.
    const WHAT: &'static str;

    /// The node's bytes.
    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("records are plain maps, lists and numbers")
    }

    /// Reads the node's bytes.
    ///
    /// # Errors
    /// When they aren't this record's JSON.
    fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        serde_json::from_slice(bytes)
            .map_err(|error| RecordError { what: Self::WHAT, reason: error.to_string() })
    }
}

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    version: i32,
    /// The host to which clients connect.
    #[serde(deserialize_with = "or_default")]
    pub host: String,
    /// The port to which clients connect.
    #[serde(deserialize_with = "or_default")]
    pub port: u16,
    /// The listeners as `NAME://HOST:PORT`, which newer readers use instead of `host` and `port`.
    pub endpoints: Vec<String>,
    #[serde(default)]
    listener_security_protocol_map: BTreeMap<String, String>,
    #[serde(default = "no_port")]
    jmx_port: i32,
    /// When it registered, in milliseconds since 1970.
    #[serde(default)]
    pub timestamp: String,
    /// The broker's rack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    #[serde(default)]
    features: BTreeMap<String, serde_json::Value>,
    /// The incarnations whose data its data directory holds completely, this one last (ours).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lives: Vec<String>,
    /// An earlier broker epoch since which it has lost no offset, so that it keeps its leader epochs (ours).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<BrokerEpoch>,
    /// Ours, as [`Endpoints::inter_broker`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inter_broker_listener: Option<String>,
    /// Ours, as [`Endpoints::token_digest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token_digest: Option<String>,
    /// Stored only with the broker's incarnation, as [`LifeRecord::topic_defaults`].
    #[serde(skip)]
    topic_defaults: BTreeMap<String, String>,
}

/// A Kafka broker without a plaintext listener registers the host `null` and the port -1.
fn or_default<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(serde_json::Value::deserialize(from)?).unwrap_or_default())
}

const fn no_port() -> i32 {
    -1
}

impl BrokerRecord {
    /// A broker without encryption at one address.
    pub fn plaintext(host: &str, port: u16, rack: Option<String>, now_ms: i64) -> Self {
        Self {
            version: 5,
            host: host.to_owned(),
            port,
            endpoints: vec![format!("PLAINTEXT://{}", address::join(host, port))],
            listener_security_protocol_map: [("PLAINTEXT".to_owned(), "PLAINTEXT".to_owned())].into(),
            jmx_port: -1,
            timestamp: now_ms.to_string(),
            rack,
            features: BTreeMap::new(),
            lives: Vec::new(),
            continues: None,
            inter_broker_listener: None,
            token_digest: None,
            topic_defaults: BTreeMap::new(),
        }
    }

    /// Sets the incarnations whose data the broker's data directory holds completely.
    pub fn with_lives(mut self, lives: &[String]) -> Self {
        self.lives = lives.to_vec();
        self
    }

    /// Sets the earlier broker epoch whose leaderships the broker continues.
    pub const fn with_continued_epoch(mut self, continues: Option<BrokerEpoch>) -> Self {
        self.continues = continues;
        self
    }

    /// Sets the topic defaults that the broker was started with.
    pub fn with_topic_defaults(mut self, topic_defaults: BTreeMap<String, String>) -> Self {
        self.topic_defaults = topic_defaults;
        self
    }

    /// Adds features that the broker supports, each up to its level (KIP-584).
    pub fn with_features(mut self, features: &[(&str, i16)]) -> Self {
        for (name, level) in features {
            let range = serde_json::json!({"min_version": 1, "max_version": level});
            self.features.insert((*name).to_owned(), range);
        }
        self
    }

    /// The names of the features that it supports.
    pub fn features(&self) -> impl Iterator<Item = &str> {
        self.features.keys().map(String::as_str)
    }

    /// Adds a listener at which other brokers reach this one.
    pub fn with_replication(mut self, host: &str, port: u16) -> Self {
        self.endpoints.push(format!("{REPLICATION}://{}", address::join(host, port)));
        self.listener_security_protocol_map.insert(REPLICATION.to_owned(), "PLAINTEXT".to_owned());
        self
    }

    /// A broker with these listeners.
    pub fn listening(endpoints: &Endpoints, rack: Option<String>, now_ms: i64) -> Self {
        let listeners = || endpoints.listeners.iter();
        let record = Self {
            endpoints: listeners().map(|one| format!("{}://{}", one.name, one.address())).collect(),
            listener_security_protocol_map: listeners()
                .map(|one| (one.name.clone(), one.protocol.clone()))
                .collect(),
            inter_broker_listener: endpoints.inter_broker.clone(),
            token_digest: endpoints.token_digest.clone(),
            ..Self::plaintext("", 0, rack, now_ms)
        };
        record.with_host()
    }

    /// Fills a missing host and port, which are all that some readers know.
    fn with_host(self) -> Self {
        if !self.host.is_empty() {
            return self;
        }

        match self.listeners().primary() {
            Some(primary) => Self { host: primary.host.clone(), port: primary.port, ..self },
            None => self,
        }
    }

    /// The broker's listeners.
    pub fn listeners(&self) -> Endpoints {
        let parse = |text: &String| Endpoint::parse(text, &self.listener_security_protocol_map);
        Endpoints {
            listeners: self.endpoints.iter().filter_map(parse).collect(),
            inter_broker: self.inter_broker_listener.clone(),
            token_digest: self.token_digest.clone(),
        }
    }

    /// Where other brokers connect, as `host:port`.
    pub fn replication_address(&self) -> String {
        self.listeners()
            .for_brokers()
            .map_or_else(|| format!("{}:{}", self.host, self.port), Endpoint::address)
    }
}

impl Record for BrokerRecord {
    const WHAT: &'static str = "a broker's registration";

    fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        serde_json::from_slice(bytes)
            .map(Self::with_host)
            .map_err(|error| RecordError { what: Self::WHAT, reason: error.to_string() })
    }
}

/// A broker's latest incarnation, live or not. A node without data stands for an unnamed one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifeRecord {
    version: i32,
    /// The incarnation's name, which its data directory knows.
    pub life: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    features: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    topic_defaults: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    host: String,
}

impl LifeRecord {
    /// The record of the incarnation with that name.
    pub const fn new(life: String) -> Self {
        Self { version: 1, life, features: Vec::new(), topic_defaults: BTreeMap::new(), host: String::new() }
    }

    /// Copies the features, the topic defaults and the host of a registration, so that they are known while
    /// the broker is down.
    #[must_use]
    pub fn with_features_of(self, broker: &BrokerRecord) -> Self {
        let features = broker.features().map(str::to_owned).collect();
        Self { features, topic_defaults: broker.topic_defaults.clone(), host: broker.host.clone(), ..self }
    }

    /// The host that it advertised; empty if its version didn't record that.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The topic defaults that it was started with, by topic config; none if its version didn't record them.
    pub const fn topic_defaults(&self) -> &BTreeMap<String, String> {
        &self.topic_defaults
    }

    /// The names of the features that it supported; none if its version didn't record them.
    pub fn features(&self) -> impl Iterator<Item = &str> {
        self.features.iter().map(String::as_str)
    }
}

impl Record for LifeRecord {
    const WHAT: &'static str = "a broker's last life";
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRecord {
    version: i32,
    /// The topic's identity; absent in topics of Kafka before 2.8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic_id: Option<String>,
    /// The replicas of each partition, the preferred leader first.
    pub partitions: BTreeMap<PartitionId, Vec<BrokerId>>,
    /// Replicas that a reassignment under way adds (KIP-455).
    #[serde(default)]
    pub adding_replicas: BTreeMap<PartitionId, Vec<BrokerId>>,
    /// Replicas that a reassignment under way removes in the end.
    #[serde(default)]
    pub removing_replicas: BTreeMap<PartitionId, Vec<BrokerId>>,
    /// Why the replicas are where they are (ours).
    #[serde(default, skip_serializing_if = "PlacementNotes::is_empty")]
    pub placement: PlacementNotes,
}

impl TopicRecord {
    /// A topic.
    pub fn new(id: TopicId, partitions: BTreeMap<PartitionId, Vec<BrokerId>>) -> Self {
        Self {
            version: 3,
            topic_id: Some(id.to_string()),
            partitions,
            adding_replicas: BTreeMap::new(),
            removing_replicas: BTreeMap::new(),
            placement: PlacementNotes::default(),
        }
    }

    /// The topic's identity.
    pub fn id(&self) -> Option<TopicId> {
        self.topic_id.as_deref().and_then(TopicId::parse)
    }
}

impl Record for TopicRecord {
    const WHAT: &'static str = "a topic";
}

/// A partition's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    #[serde(default = "one")]
    version: i32,
    /// The leader, or -1 for none.
    pub leader: BrokerId,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// The epoch of the controller that wrote it.
    pub controller_epoch: i32,
    /// The replicas in sync.
    pub isr: Vec<BrokerId>,
    /// Replicas that are also complete, but in a missing data directory, each with the last incarnation that
    /// used it (ours). Empty while there is a leader.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited: BTreeMap<BrokerId, String>,
    /// The eligible leader replicas (ours).
    #[serde(default, skip_serializing_if = "Elr::is_empty")]
    pub elr: Elr,
    /// The replica in sync to which the leader is to hand the partition over (ours).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<BrokerId>,
    /// The leader epoch that the last unclean election has begun (ours).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unclean_epoch: Option<LeaderEpoch>,
}

/// The eligible leader replicas (KIP-966): outside the ISR, but with every committed record, because the high
/// watermark stands still while there are any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elr {
    /// The brokers of the eligible replicas, in ascending order.
    pub replicas: Vec<BrokerId>,
    /// Where the high watermark stands, if a leader has recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high_watermark: Option<Offset>,
}

impl Elr {
    /// No replica is eligible.
    pub const NONE: Self = Self { replicas: Vec::new(), high_watermark: None };

    /// Whether no replica is eligible.
    pub const fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    /// These and the replicas of `isr`, as far as `stays` holds for them.
    #[must_use]
    pub fn joined_by(
        &self,
        isr: impl IntoIterator<Item = BrokerId>,
        stays: impl Fn(&BrokerId) -> bool,
    ) -> Self {
        let mut replicas: Vec<BrokerId> = self.replicas.iter().copied().chain(isr).filter(stays).collect();
        replicas.sort_unstable();
        replicas.dedup();

        let high_watermark = if replicas.is_empty() { None } else { self.high_watermark };
        Self { replicas, high_watermark }
    }

    /// The eligible replicas for which `stays` holds.
    #[must_use]
    pub fn filtered(&self, stays: impl Fn(&BrokerId) -> bool) -> Self {
        self.joined_by([], stays)
    }
}

const fn one() -> i32 {
    1
}

impl PartitionState {
    /// A state without awaited or eligible replicas.
    pub const fn new(
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        controller_epoch: i32,
        isr: Vec<BrokerId>,
    ) -> Self {
        Self {
            version: 1,
            leader,
            leader_epoch,
            controller_epoch,
            isr,
            awaited: BTreeMap::new(),
            elr: Elr::NONE,
            successor: None,
            unclean_epoch: None,
        }
    }

    /// Sets the eligible leader replicas.
    pub fn with_elr(mut self, elr: Elr) -> Self {
        self.elr = elr;
        self
    }

    /// Sets the replica to which the leader is to hand the partition over.
    pub fn with_successor(mut self, successor: Option<BrokerId>) -> Self {
        self.successor = successor;
        self
    }

    /// Sets the leader epoch that the last unclean election has begun.
    pub fn with_unclean_epoch(mut self, epoch: Option<LeaderEpoch>) -> Self {
        self.unclean_epoch = epoch;
        self
    }

    /// Sets the replicas whose data directories are awaited.
    pub fn awaiting(mut self, awaited: BTreeMap<BrokerId, String>) -> Self {
        self.awaited = awaited;
        self
    }
}

impl Record for PartitionState {
    const WHAT: &'static str = "a partition's state";
}

/// The controller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControllerRecord {
    version: i32,
    /// The broker that is the controller.
    pub brokerid: BrokerId,
    /// When the broker became the controller, in milliseconds since 1970.
    pub timestamp: String,
    #[serde(rename = "kraftControllerEpoch", default = "minus_one")]
    kraft_controller_epoch: i32,
}

const fn minus_one() -> i32 {
    -1
}

impl ControllerRecord {
    /// The controller since `now_ms`.
    pub fn new(broker: BrokerId, now_ms: i64) -> Self {
        Self { version: 2, brokerid: broker, timestamp: now_ms.to_string(), kraft_controller_epoch: -1 }
    }
}

impl Record for ControllerRecord {
    const WHAT: &'static str = "the controller";
}

/// The cluster's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdRecord {
    version: String,
    /// The cluster id, of 22 characters.
    pub id: String,
}

impl ClusterIdRecord {
    /// The record of this cluster id.
    pub fn new(id: String) -> Self {
        Self { version: "1".to_owned(), id }
    }
}

impl Record for ClusterIdRecord {
    const WHAT: &'static str = "the cluster's id";
}

/// Configs of a topic or of brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigRecord {
    version: i32,
    /// Names and values.
    pub config: BTreeMap<String, String>,
}

impl ConfigRecord {
    /// The record of these configs.
    pub const fn new(config: BTreeMap<String, String>) -> Self {
        Self { version: 1, config }
    }
}

impl Record for ConfigRecord {
    const WHAT: &'static str = "configs";
}

/// Where configs changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChangeRecord {
    version: i32,
    /// The entity whose configs changed, such as `topics/orders`.
    pub entity_path: String,
}

impl ConfigChangeRecord {
    /// The notification that the configs of `entity_path` changed.
    pub fn new(entity_path: String) -> Self {
        Self { version: 2, entity_path }
    }
}

impl Record for ConfigChangeRecord {
    const WHAT: &'static str = "a change of configs";
}

/// Producer ids that were given to a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdBlock {
    version: i32,
    /// The broker that was given the block.
    pub broker: BrokerId,
    block_start: String,
    block_end: String,
}

impl ProducerIdBlock {
    /// The ids from `start` to `end`, both included.
    pub fn new(broker: BrokerId, start: i64, end: i64) -> Self {
        Self { version: 1, broker, block_start: start.to_string(), block_end: end.to_string() }
    }

    /// The first and the last id.
    pub fn range(&self) -> Option<(i64, i64)> {
        Some((self.block_start.parse().ok()?, self.block_end.parse().ok()?))
    }
}

impl Record for ProducerIdBlock {
    const WHAT: &'static str = "a block of producer ids";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_brokers_connect_where_the_registration_says() {
        let broker = BrokerRecord::plaintext("outside", 9092, None, 0);
        assert_eq!(broker.replication_address(), "outside:9092");
        let broker = broker.with_replication("::1", 9094);
        let read = BrokerRecord::from_bytes(&broker.to_bytes()).unwrap();
        assert_eq!((read.replication_address().as_str(), read.host.as_str()), ("[::1]:9094", "outside"));
    }

    #[test]
    fn what_kafka_wrote_is_read() {
        let broker = br#"{"features":{},"listener_security_protocol_map":{"PLAINTEXT":"PLAINTEXT"},"endpoints":["PLAINTEXT://h:9092"],"jmx_port":-1,"port":9092,"host":"h","version":5,"timestamp":"1700000000000"}"#;
        let broker = BrokerRecord::from_bytes(broker).expect("a broker of Kafka 3.9");
        assert_eq!((broker.host.as_str(), broker.port, broker.rack), ("h", 9092, None));
        let topic = br#"{"removing_replicas":{},"partitions":{"0":[1,2],"10":[2,3]},"topic_id":"AQEBAQEBAQEBAQEBAQEBAQ","adding_replicas":{},"version":3}"#;
        let topic = TopicRecord::from_bytes(topic).expect("a topic of Kafka 3.9");
        assert_eq!(topic.partitions[&PartitionId::new(10)], [2, 3].map(BrokerId::new));
        assert_eq!(topic.id(), Some(TopicId::from_bytes([1; 16])));
        let old = TopicRecord::from_bytes(br#"{"version":1,"partitions":{"0":[1]}}"#)
            .expect("a topic of Kafka 0.8");
        assert_eq!(old.id(), None);
        let state = br#"{"controller_epoch":57,"leader":1,"version":1,"leader_epoch":12,"isr":[1,2,3]}"#;
        let state = PartitionState::from_bytes(state).expect("a state");
        assert_eq!((state.leader.raw(), state.leader_epoch.raw(), state.isr.len()), (1, 12, 3));
        let block = br#"{"version":1,"broker":0,"block_start":"1000","block_end":"1999"}"#;
        assert_eq!(ProducerIdBlock::from_bytes(block).expect("a block").range(), Some((1000, 1999)));
    }

    #[test]
    fn what_we_write_is_what_kafka_wrote() {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        let state = PartitionState::new(BrokerId::new(1), LeaderEpoch::new(0), 3, vec![BrokerId::new(1)]);
        assert_eq!(
            text(state.to_bytes()),
            r#"{"version":1,"leader":1,"leader_epoch":0,"controller_epoch":3,"isr":[1]}"#
        );
        let awaited = BTreeMap::from([(BrokerId::new(1), "a life".to_owned())]);
        let elr = Elr { replicas: vec![BrokerId::new(2)], high_watermark: Some(Offset::new(7)) };
        let state = state.awaiting(awaited).with_elr(elr);
        assert_eq!(PartitionState::from_bytes(&state.to_bytes()).expect("ours"), state);
        let controller = ControllerRecord::new(BrokerId::new(2), 5).to_bytes();
        assert_eq!(
            text(controller),
            r#"{"version":2,"brokerid":2,"timestamp":"5","kraftControllerEpoch":-1}"#
        );
        assert!(RecordError { what: "x", reason: String::new() }.to_string().contains('x'));
    }
}
