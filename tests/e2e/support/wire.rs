//! A client that says exactly what a test wants, for what no well-behaved client says.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::{
    ErrorCode, KafkaRequest, StrBytes, api, decode_response, encode_request, messages,
};

use crate::support::process::{DEADLINE, Server, eventually};

/// A connection on which requests are made one at a time.
pub struct Client {
    socket: TcpStream,
    correlation_id: i32,
    /// The keys that were called.
    pub called: BTreeSet<i16>,
}

impl Client {
    /// Connects to a broker.
    pub fn connect(server: &Server) -> Self {
        Self::try_connect(server.addresses().kafka, DEADLINE).expect("the broker answers")
    }

    /// Connects to a broker that may be gone; it is given so long for that, and for each answer.
    pub fn try_connect(address: SocketAddr, patience: Duration) -> std::io::Result<Self> {
        let socket = TcpStream::connect_timeout(&address, patience)?;
        socket.set_read_timeout(Some(patience))?;
        Ok(Self { socket, correlation_id: 0, called: BTreeSet::new() })
    }

    /// Makes a request of a broker that may be gone.
    pub fn try_call<T: KafkaRequest>(&mut self, version: i16, body: &T) -> std::io::Result<T::Response> {
        self.send(version, body)?;
        self.receive::<T>(version)
    }

    /// Sends a request; its answer is still to be taken.
    pub fn send<T: KafkaRequest>(&mut self, version: i16, body: &T) -> std::io::Result<()> {
        self.correlation_id += 1;
        let frame = encode_request(version, self.correlation_id, Some("versions"), body)
            .unwrap_or_else(|error| panic!("key {} version {version}: {error}", T::KEY));
        self.socket.write_all(&frame)
    }

    /// Exchanges frames without headers, as SASL does after a handshake of version 0.
    pub fn call_raw(&mut self, message: &[u8]) -> std::io::Result<Vec<u8>> {
        self.socket.write_all(&[&(message.len() as u32).to_be_bytes(), message].concat())?;
        self.frame()
    }

    fn frame(&mut self) -> std::io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.socket.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut frame)?;
        Ok(frame)
    }

    /// Closes its half of the connection: as a client that waits no more, but for what this test wants to know.
    pub fn hang_up(&self) {
        self.socket.shutdown(Shutdown::Write).expect("an open socket");
    }

    /// Takes the answer to what was sent last.
    pub fn receive<T: KafkaRequest>(&mut self, version: i16) -> std::io::Result<T::Response> {
        self.receive_pipelined::<T>(version, 0)
    }

    /// Takes the answer to a request behind which `later` others were sent.
    pub fn receive_pipelined<T: KafkaRequest>(
        &mut self,
        version: i16,
        later: i32,
    ) -> std::io::Result<T::Response> {
        let answer = self.frame()?;
        let (id, response) = decode_response::<T>(Bytes::from(answer), version)
            .unwrap_or_else(|error| panic!("key {} version {version}: {error}", T::KEY));
        assert_eq!(id, self.correlation_id - later);
        self.called.insert(T::KEY);
        Ok(response)
    }

    /// Makes a request and takes its answer.
    pub fn call<T: KafkaRequest>(&mut self, version: i16, body: &T) -> T::Response {
        self.try_call(version, body)
            .unwrap_or_else(|error| panic!("key {} version {version} was not answered: {error}", T::KEY))
    }

    /// Calls `T` in each of its versions.
    pub fn sweep<T: KafkaRequest>(&mut self, body: impl Fn(i16) -> T, check: impl Fn(i16, T::Response)) {
        let versions = api::find(T::KEY).expect("known").versions;
        for version in versions.min..=versions.max {
            let response = self.call(version, &body(version));
            check(version, response);
        }
    }
}

impl Client {
    /// Creates a topic of one partition on these brokers, once this broker knows all of them.
    pub fn create(&mut self, topic: &str, replicas: &[i32], configs: &[(&str, &str)]) {
        use messages::create_topics_request::{
            CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
        };
        let assignment = CreatableReplicaAssignment::default()
            .with_broker_ids(replicas.iter().map(|id| (*id).into()).collect());
        let configs = configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(name(topic))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(vec![assignment])
            .with_configs(configs.collect());
        let request =
            messages::CreateTopicsRequest::default().with_timeout_ms(30_000).with_topics(vec![topic]);
        eventually("the topic is created", || self.call(7, &request).topics[0].error_code == 0);
    }

    /// Produces to partition 0 with `acks=all`.
    pub fn produce(&mut self, topic: &str, records: Bytes) -> ErrorCode {
        let data = messages::produce_request::PartitionProduceData::default().with_records(Some(records));
        let topic = messages::produce_request::TopicProduceData::default()
            .with_name(name(topic))
            .with_partition_data(vec![data]);
        let request = messages::ProduceRequest::default()
            .with_transactional_id(None)
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        ErrorCode::new(self.call(9, &request).responses[0].partition_responses[0].error_code)
    }

    /// A heartbeat of somebody unknown.
    pub fn heartbeat(&mut self, group: &str) -> messages::HeartbeatResponse {
        let request = messages::HeartbeatRequest::default()
            .with_group_id(messages::GroupId(text(group)))
            .with_generation_id(1)
            .with_member_id(text("nobody"));
        self.call(4, &request)
    }

    /// Commits offset 5 of partitions of `shared`, as a consumer without a group does; the code of each.
    pub fn commit(&mut self, group: &str, partitions: &[i32]) -> Vec<i16> {
        let partitions = partitions.iter().map(|id| {
            messages::offset_commit_request::OffsetCommitRequestPartition::default()
                .with_partition_index(*id)
                .with_committed_offset(5)
        });
        let topic = messages::offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(name("shared"))
            .with_partitions(partitions.collect());
        let request = messages::OffsetCommitRequest::default()
            .with_group_id(messages::GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let answer = self.call(8, &request);
        answer.topics[0].partitions.iter().map(|partition| partition.error_code).collect()
    }
}

/// A topic's name.
pub fn name(text: &str) -> messages::TopicName {
    messages::TopicName(StrBytes::from_string(text.to_owned()))
}

/// The request that gives a user this password for both SCRAM mechanisms.
pub fn set_password(user: &str, password: &str) -> messages::AlterUserScramCredentialsRequest {
    let upsertions = loggos_trust::sasl::scram::Hash::ALL.map(|hash| {
        messages::alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(hash.code())
            .with_iterations(4096)
            .with_salt("salt".into())
            .with_salted_password(hash.salted_password(password, b"salt", 4096).into())
    });
    messages::AlterUserScramCredentialsRequest::default().with_upsertions(upsertions.into())
}

/// A text.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A batch of one record of now.
pub fn batch() -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    let timestamp = Timestamp::new(now.as_millis() as i64);
    builder.push(&RecordView { key: None, value: Some(b"value"), headers: &[], timestamp });
    builder.build()
}

/// The request of `kafka-metadata-quorum.sh`.
pub fn describe_quorum() -> messages::DescribeQuorumRequest {
    let topic = messages::describe_quorum_request::TopicData::default()
        .with_topic_name(name("__cluster_metadata"))
        .with_partitions(vec![Default::default()]);
    messages::DescribeQuorumRequest::default().with_topics(vec![topic])
}
