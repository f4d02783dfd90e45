//! The tagged fields that Loggos adds to Kafka's messages. Apache Kafka ignores them.

/// Each tag, with the messages that carry it. As an enum, the table cannot give a number twice.
///
/// Kafka numbers its own tags from 0, and the decoder rejects tags above 16,384.
#[derive(Clone, Copy, Debug)]
pub enum PrivateTag {
    /// DescribeCluster: traffic, fetch positions and history.
    Facts = 9644,
    /// DescribeCluster: whether the cluster refuses a server with `--secure`. 0.9.0 gives 9645 another
    /// meaning.
    RefusesSecure = 9646,
    /// DescribeCluster: further facts, such as those of share groups.
    ExtraFacts = 9650,
    /// DescribeCluster: the state of tiered storage. CreateTopics: the report of a fork.
    Tiering = 9660,
    /// Metadata: the broker is cut off from its cluster, so the response may be stale.
    CutOff = 10_013,
    /// DescribeLogDirs: how far a replica is compacted.
    CompactionStatus = 10_020,
    /// DescribeLogDirs: the health of the disk.
    DiskHealth = 10_029,
    /// Fetch: a broker repairs its log.
    Repair = 10_030,
    /// DescribeLogDirs: the offsets that corruption has cost a replica.
    MissingOffsets = 10_031,
    /// ApiVersions: whether a mirror may append its source's batches unchanged.
    Verbatim = 10_034,
    /// Fetch: a follower has several requests in flight.
    Pipelining = 10_040,
    /// DescribeClientQuotas: the throttled clients.
    Throttled = 10_048,
    /// ShareAcknowledge: reopens finished records.
    Redrive = 10_052,
    /// OffsetCommit and TxnOffsetCommit: the topic's id.
    CommitTopicId = 10_060,
    /// DescribeCluster: a request to the schema registry.
    Schemas = 10_065,
    /// ListPartitionReassignments: the balancer's status. AlterPartitionReassignments: a request to it.
    Balance = 10_072,
    /// Metadata: empty in a request. The response then has the id of the broker that responds, as an int32.
    Responder = 10_082,
    /// ApiVersions: the padding with which brokers probe their links.
    Padding = 10_083,
    /// DescribeLogDirs: the records that a broker has set aside. AlterReplicaLogDirs: drops them.
    Strays = 10_086,
    /// DescribeQuorum: the servers in `--servers` that belong to another ensemble, separated by commas.
    InOtherEnsembles = 10_091,
    /// DescribeQuorum: the servers in `--servers` that have not joined, separated by commas.
    NotJoined = 10_092,
    /// DescribeQuorum: a coordination server's zone, in UTF-8.
    Zone = 10_096,
    /// DescribeLogDirs: where a replica's log ends.
    LogEnd = 10_100,
    /// Metadata: empty in a request. The response then has it, as does each partition that is moving.
    Reassigning = 10_104,
    /// DescribeQuorum: a coordination server's peer address and broker.
    Server = 10_111,
    /// DescribeGroups: the status of a pause. OffsetCommit: the mark of a reset.
    GroupPause = 10_120,
    /// DescribeCluster: empty in a request. The response then has the facts about the broker's addresses.
    Addresses = 10_124,
}
