//! A bare Kafka client that sends exactly the request and version that it is given.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::{
    ErrorCode, KafkaRequest, StrBytes, api, decode_response, encode_request, messages,
};

use crate::server::Server;
use crate::wait::{DEADLINE, eventually};

/// Reads one length-prefixed frame into `frame`, reusing its memory.
pub fn read_frame(mut socket: impl Read, frame: &mut Vec<u8>) -> io::Result<()> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    frame.resize(u32::from_be_bytes(length) as usize, 0);
    socket.read_exact(frame)
}

/// Reads the response to a `T` from a socket whose requests the caller writes itself.
pub fn read_response<T: KafkaRequest>(socket: impl Read, version: i16) -> io::Result<T::Response> {
    let mut frame = Vec::new();
    read_frame(socket, &mut frame)?;
    Ok(decode_response::<T>(frame.into(), version).map_err(io::Error::other)?.1)
}

/// A blocking connection to one broker.
pub struct Client {
    socket: TcpStream,
    correlation_id: i32,
    /// The API keys that got a response.
    pub called: BTreeSet<i16>,
}

impl Client {
    /// Connects to a broker.
    pub fn connect(server: &Server) -> Self {
        Self::try_connect(server.addresses().kafka, DEADLINE).expect("the broker listens")
    }

    /// Connects to a broker that may be down. `timeout` also applies to each response.
    pub fn try_connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let socket = TcpStream::connect_timeout(&address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(Self { socket, correlation_id: 0, called: BTreeSet::new() })
    }

    /// Like [`Client::call`], for a broker that may be down.
    pub fn try_call<T: KafkaRequest>(&mut self, version: i16, body: &T) -> io::Result<T::Response> {
        self.send(version, body)?;
        self.receive::<T>(version)
    }

    /// Sends a request without reading its response.
    pub fn send<T: KafkaRequest>(&mut self, version: i16, body: &T) -> io::Result<()> {
        self.correlation_id += 1;
        let frame = encode_request(version, self.correlation_id, Some("versions"), body)
            .unwrap_or_else(|error| panic!("key {} version {version}: {error}", T::KEY));
        self.socket.write_all(&frame)
    }

    /// Exchanges frames without headers, as SASL does after a handshake of version 0.
    pub fn call_raw(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        self.socket.write_all(&[&(message.len() as u32).to_be_bytes(), message].concat())?;
        self.frame()
    }

    fn frame(&mut self) -> io::Result<Vec<u8>> {
        let mut frame = Vec::new();
        read_frame(&self.socket, &mut frame)?;
        Ok(frame)
    }

    /// Closes the sending half: the broker sees a client that has left, yet the test can still read.
    pub fn hang_up(&self) {
        self.socket.shutdown(Shutdown::Write).expect("an open socket");
    }

    /// Reads the response to the last request.
    pub fn receive<T: KafkaRequest>(&mut self, version: i16) -> io::Result<T::Response> {
        self.receive_pipelined::<T>(version, 0)
    }

    /// Reads the response to a request after which `later` others were sent.
    pub fn receive_pipelined<T: KafkaRequest>(
        &mut self,
        version: i16,
        later: i32,
    ) -> io::Result<T::Response> {
        let frame = self.frame()?;
        let (id, response) = decode_response::<T>(Bytes::from(frame), version)
            .unwrap_or_else(|error| panic!("key {} version {version}: {error}", T::KEY));
        assert_eq!(id, self.correlation_id - later);
        self.called.insert(T::KEY);
        Ok(response)
    }

    /// Sends a request and reads its response.
    pub fn call<T: KafkaRequest>(&mut self, version: i16, body: &T) -> T::Response {
        self.try_call(version, body)
            .unwrap_or_else(|error| panic!("key {} version {version} got no response: {error}", T::KEY))
    }

    /// Calls `T` in each of its versions.
    pub fn sweep<T: KafkaRequest>(&mut self, body: impl Fn(i16) -> T, check: impl Fn(i16, T::Response)) {
        let versions = api::find(T::KEY).expect("known").versions;
        for version in versions.min..=versions.max {
            let response = self.call(version, &body(version));
            check(version, response);
        }
    }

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
        let request = crate::brokers::produce_request(topic, 0, records);
        ErrorCode::new(self.call(9, &request).responses[0].partition_responses[0].error_code)
    }

    /// Sends the heartbeat of an unknown member.
    pub fn heartbeat(&mut self, group: &str) -> messages::HeartbeatResponse {
        let request = messages::HeartbeatRequest::default()
            .with_group_id(messages::GroupId(text(group)))
            .with_generation_id(1)
            .with_member_id(text("nobody"));
        self.call(4, &request)
    }

    /// Commits offset 5 of partitions of `shared`, without being a member. Returns their error codes.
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
        let response = self.call(8, &request);
        response.topics[0].partitions.iter().map(|partition| partition.error_code).collect()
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

/// A protocol string.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A batch of one record with the current time.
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
