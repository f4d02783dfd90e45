//! A few hundred config requests, sent to our server and to Apache Kafka 4.4.0: how a value may be written,
//! how it is read back, and what is rejected with which message. `configs.txt` has Kafka's responses. `make
//! interop` checks it against Kafka, and with `LOGGOS_CONFIGS=write` regenerates it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use loggos_harness::kafka::Kafka;
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{DEADLINE, Server, eventually, root};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_configs_request as legacy;
use loggos_protocol::kafka::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use loggos_protocol::kafka::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::{
    AlterConfigsRequest, CreatePartitionsRequest, CreateTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
/// The time that Kafka needs to apply a change of its brokers' configs.
const APPLY_TIME: Duration = Duration::from_millis(500);
const OPERATIONS: [&str; 4] = ["set", "delete", "append", "subtract"];

const BOOLEANS: &[&str] = &["True", " FALSE ", "tRuE", "yes", "1", "", "true,false"];
const INTS: &[&str] =
    &[" 2000000 ", "+3000000", "-1", "-2", "0", "1", "2147483647", "2147483648", "1e6", "soon", ""];
const LONGS: &[&str] = &[
    " 3600000\t",
    "+7",
    "-0",
    "-1",
    "-2",
    "0",
    "9223372036854775807",
    "9223372036854775808",
    "1h",
    "1 000",
    "",
];
const SHARES: &[&str] =
    &["0.25", " .50 ", "1", "0", "1e-3", "5E-4", "0.5f", "+0.1", "2", "-0.1", "half", "0,5", ""];
const LEVELS: &[&str] = &[" 1", "9", "17", "22", "0", "-1", "-131072", "-131073", "23", "best", ""];

/// Configs that Kafka 4 has removed.
const REMOVED: &[&str] = &["message.format.version", "message.downconversion.enable"];

/// Topic configs, by the values that they accept.
const VALUES: &[(&[&str], &[&str])] = &[
    (&["preallocate", "unclean.leader.election.enable", "remote.log.copy.disable"], BOOLEANS),
    (
        &[
            "index.interval.bytes",
            "max.message.bytes",
            "min.insync.replicas",
            "segment.bytes",
            "segment.index.bytes",
        ],
        INTS,
    ),
    (
        &[
            "delete.retention.ms",
            "file.delete.delay.ms",
            "flush.messages",
            "flush.ms",
            "local.retention.bytes",
            "local.retention.ms",
            "max.compaction.lag.ms",
            "message.timestamp.after.max.ms",
            "message.timestamp.before.max.ms",
            "min.compaction.lag.ms",
            "retention.bytes",
            "retention.ms",
            "segment.jitter.ms",
            "segment.ms",
        ],
        LONGS,
    ),
    (&["min.cleanable.dirty.ratio"], SHARES),
    (&["compression.gzip.level", "compression.lz4.level", "compression.zstd.level"], LEVELS),
    (
        &["compression.type"],
        &["zstd", "lz4", " snappy", "gzip", "uncompressed", "producer", "none", "ZSTD", "zstd,lz4", ""],
    ),
    (
        &["cleanup.policy"],
        &[
            "delete",
            "compact",
            "compact,delete",
            "delete,compact",
            "compact, delete",
            " compact ,delete ",
            "",
            " ",
            "Delete",
            "delete,delete",
            "delete,",
            ",",
            "compact;delete",
            "[compact,delete]",
            "shred",
        ],
    ),
    (&["message.timestamp.type"], &["CreateTime", " LogAppendTime ", "logappendtime", ""]),
    (
        &["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"],
        &["*", "0:1", "0:1, 1:1", "", "0:1,", "0", "*:*", "0:1,*", "all"],
    ),
    (REMOVED, &["true"]),
    (&["made.up"], &["1"]),
];

/// Configs of groups.
const GROUP_VALUES: &[(&str, &[&str])] = &[
    ("consumer.heartbeat.interval.ms", &["4999", "15000", "15001", "0"]),
    ("share.auto.offset.reset", &[" earliest", "by_duration:P1DT2H", "by_duration:1h", "Latest", "none"]),
    ("share.delivery.count.limit", &["1", "2", "11"]),
    ("share.isolation.level", &["read_committed", "READ_COMMITTED"]),
    ("share.partition.max.record.locks", &["100", "4001"]),
    ("share.record.lock.duration.ms", &["14999", "60000", "soon"]),
    ("share.renew.acknowledge.enable", &["False", "no"]),
    ("share.session.timeout.ms", &["44999", "60000"]),
    ("streams.num.standby.replicas", &["-1", "2", "3"]),
    ("made.up", &["1"]),
];

/// Configs of brokers that can be changed at any time.
const BROKER_VALUES: &[(&str, &[&str])] = &[
    ("compression.type", &[" lz4 ", "best"]),
    ("follower.replication.throttled.rate", &["1000", "-1"]),
    ("log.cleaner.min.cleanable.ratio", &["0.7", "1.7"]),
    ("log.cleaner.threads", &["2", "two"]),
    ("log.cleanup.policy", &["compact, delete", "delete,delete"]),
    ("log.flush.interval.messages", &["10", "0"]),
    ("log.index.size.max.bytes", &["1048576", "3"]),
    ("log.message.timestamp.type", &["LogAppendTime", "Now"]),
    ("log.retention.ms", &["3600000", "-1", "soon"]),
    ("log.roll.ms", &["3600000"]),
    ("log.segment.bytes", &["2097152", "x"]),
    ("message.max.bytes", &["2000000", "-1"]),
    ("min.insync.replicas", &["1", "0"]),
    ("num.io.threads", &["9", "0"]),
    ("unclean.leader.election.enable", &["True", "yes"]),
    ("made.up", &["x"]),
    ("node.id", &["7"]),
    ("log.dirs", &["/tmp"]),
];

/// The topic configs that well-known tools set.
const TOOLS: &[(&str, &[(&str, &str)])] = &[
    (
        "Kafka Streams, a changelog",
        &[("cleanup.policy", "compact"), ("message.timestamp.type", "CreateTime")],
    ),
    (
        "Kafka Streams, a window store's changelog",
        &[
            ("cleanup.policy", "compact,delete"),
            ("retention.ms", "172800000"),
            ("message.timestamp.type", "CreateTime"),
        ],
    ),
    (
        "Kafka Streams, a repartition topic",
        &[
            ("cleanup.policy", "delete"),
            ("message.timestamp.type", "CreateTime"),
            ("retention.ms", "-1"),
            ("segment.bytes", "52428800"),
        ],
    ),
    (
        "Kafka Connect, its own topics",
        &[("cleanup.policy", "compact"), ("unclean.leader.election.enable", "false")],
    ),
    ("Schema Registry", &[("cleanup.policy", "compact")]),
    (
        "MirrorMaker 2, a copied topic",
        &[
            ("cleanup.policy", "delete"),
            ("compression.type", "zstd"),
            ("max.message.bytes", "1048588"),
            ("min.cleanable.dirty.ratio", "0.5"),
            ("preallocate", "false"),
            ("remote.storage.enable", "false"),
            ("retention.bytes", "-1"),
        ],
    ),
    (
        "Ansible and YAML, where yes is True",
        &[("min.cleanable.dirty.ratio", "0.10"), ("unclean.leader.election.enable", "False")],
    ),
    (
        "Cruise Control, its samples",
        &[("cleanup.policy", "delete"), ("retention.ms", "3600000"), ("min.insync.replicas", "1")],
    ),
    (
        "Strimzi's topic operator and Terraform",
        &[("retention.ms", "7200000"), ("segment.bytes", "1073741824"), ("compression.type", "gzip")],
    ),
    ("lags that contradict each other", &[("max.compaction.lag.ms", "5"), ("min.compaction.lag.ms", "10")]),
];

/// The server under test, and the transcript of its responses.
struct Probe {
    client: Client,
    /// How long a change of broker configs may take to show: Kafka acknowledges it before it applies it.
    apply_time: Duration,
    transcript: String,
}

type Operation<'a> = (i8, &'a str, Option<&'a str>);

fn outcome(code: i16, message: Option<&str>) -> Result<(), String> {
    match ErrorCode::new(code) {
        ErrorCode::NONE => Ok(()),
        code => Err(format!("{code} {}", message.unwrap_or_default())),
    }
}

impl Probe {
    fn note(&mut self, question: &str, response: &str) {
        writeln!(self.transcript, "{question} -> {}", response.trim_end()).expect("text");
    }

    fn alter(&mut self, kind: i8, owner: &str, operations: &[Operation<'_>]) -> Result<(), String> {
        let config = |(operation, key, value): &Operation<'_>| {
            AlterableConfig::default()
                .with_name(text(key))
                .with_config_operation(*operation)
                .with_value(value.map(text))
        };
        let resource = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(owner))
            .with_configs(operations.iter().map(config).collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response = &self.client.call(1, &request).responses[0];
        outcome(response.error_code, response.error_message.as_deref())
    }

    fn replace(&mut self, owner: &str, configs: &[(&str, Option<&str>)]) -> Result<(), String> {
        let config = |(key, value): &(&str, Option<&str>)| {
            legacy::AlterableConfig::default().with_name(text(key)).with_value(value.map(text))
        };
        let resource = legacy::AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(owner))
            .with_configs(configs.iter().map(config).collect());
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        let response = &self.client.call(2, &request).responses[0];
        outcome(response.error_code, response.error_message.as_deref())
    }

    fn describe(
        &mut self,
        kind: i8,
        owner: &str,
        keys: Option<&[&str]>,
    ) -> Result<Vec<DescribeConfigsResourceResult>, String> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(owner))
            .with_configuration_keys(keys.map(|keys| keys.iter().map(|key| text(key)).collect()));
        let request =
            DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true);
        let response = self.client.call(4, &request).results.remove(0);
        outcome(response.error_code, response.error_message.as_deref())?;
        let mut configs = response.configs;
        configs.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(configs)
    }

    /// How a value is read back once it is set.
    fn value(&mut self, kind: i8, owner: &str, key: &str, source: i8) -> String {
        eventually("the change shows", || {
            let found = self.describe(kind, owner, Some(&[key])).expect("described");
            found.iter().any(|config| config.config_source == source)
        });
        // A second change of a key leaves its source as it is. Kafka applies a topic's sooner than a
        // broker's.
        std::thread::sleep(if kind == BROKER { self.apply_time } else { self.apply_time / 3 });
        let found = self.describe(kind, owner, Some(&[key])).expect("described");
        format!("{:?}", found[0].value.as_deref())
    }

    fn create(&mut self, topic: CreatableTopic) -> Result<(), String> {
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
        let response = &self.client.call(7, &request).topics[0];
        outcome(response.error_code, response.error_message.as_deref())
    }

    fn values(&mut self) {
        self.create(plain("values")).expect("a topic");
        for (keys, values) in VALUES {
            for key in *keys {
                for value in *values {
                    let response = match self.alter(TOPIC, "values", &[(0, key, Some(value))]) {
                        Ok(()) if REMOVED.contains(key) => "taken".to_owned(),
                        Ok(()) => self.value(TOPIC, "values", key, 1),
                        Err(rejection) => rejection,
                    };
                    self.note(&format!("topic {key}={value:?}"), &response);
                    self.alter(TOPIC, "values", &[(1, key, None)]).expect("anything can be deleted");
                }
            }
        }
    }

    fn groups(&mut self) {
        for (key, values) in GROUP_VALUES {
            for value in *values {
                let outcome = self.alter(GROUP, "values", &[(0, key, Some(value))]);
                self.note(&format!("group {key}={value:?}"), &format!("{outcome:?}"));
            }
        }
        let outcome = self.alter(GROUP, "", &[]);
        self.note("a group without a name", &format!("{outcome:?}"));
    }

    fn operations(&mut self) {
        let policy = "cleanup.policy";
        let sequences: &[&[Operation<'_>]] = &[
            &[(2, policy, Some("compact"))],
            &[(0, policy, Some("compact")), (2, policy, Some("delete"))],
            &[(0, policy, Some("compact")), (2, policy, Some("compact"))],
            &[(0, policy, Some("compact,delete")), (3, policy, Some("delete"))],
            &[(3, policy, Some("delete"))],
            &[(3, policy, Some("compact"))],
            &[(0, policy, Some("compact, delete")), (3, policy, Some("delete"))],
            &[(2, policy, Some("shred"))],
            &[(2, "leader.replication.throttled.replicas", Some("0:1"))],
            &[(2, "retention.ms", Some("1"))],
            &[(3, "made.up", Some("1"))],
            &[(1, "made.up", None)],
            &[(0, policy, None)],
        ];
        self.create(plain("operations")).expect("a topic");
        for sequence in sequences {
            let (mut question, mut response) = ("topic".to_owned(), String::new());
            for (operation, key, value) in *sequence {
                write!(question, ", {} {key} {value:?}", OPERATIONS[*operation as usize]).expect("text");
                response = match self.alter(TOPIC, "operations", &[(*operation, key, *value)]) {
                    Ok(()) if *operation == 1 => "taken".to_owned(),
                    Ok(()) => self.value(TOPIC, "operations", key, 1),
                    Err(rejection) => rejection,
                };
            }
            self.note(&question, &response);
            self.alter(TOPIC, "operations", &[(1, policy, None)]).expect("anything can be deleted");
        }
        let twice = [(0, "retention.ms", Some("1")), (0, "retention.ms", Some("2"))];
        let outcome = self.alter(TOPIC, "operations", &twice);
        self.note("topic, one config twice", &format!("{outcome:?}"));
        for (owner, what) in [("missing", "a topic that isn't there"), ("", "the topic without a name")] {
            let outcome = self.alter(TOPIC, owner, &[(0, "retention.ms", Some("1"))]);
            self.note(&format!("{what}, set"), &format!("{outcome:?}"));
        }
    }

    fn replacements(&mut self) {
        self.create(plain("replaced")).expect("a topic");
        let steps: &[&[(&str, Option<&str>)]] = &[
            &[("retention.ms", Some(" 5000 ")), ("cleanup.policy", Some("compact, delete"))],
            &[("preallocate", Some("TRUE"))],
            &[("preallocate", Some("maybe")), ("retention.ms", Some("1"))],
            &[("retention.ms", None)],
            &[("made.up", Some("1"))],
            &[],
        ];
        for step in steps {
            let outcome = self.replace("replaced", step);
            let own = self.own("replaced");
            self.note(&format!("topic, all replaced by {step:?}"), &format!("{outcome:?}, then {own}"));
        }
    }

    /// A topic's own configs.
    fn own(&mut self, topic: &str) -> String {
        let mut described = Vec::new();
        eventually("the topic shows", || match self.describe(TOPIC, topic, None) {
            Ok(configs) => {
                described = configs;
                true
            }
            Err(_) => false,
        });
        let own = described.into_iter().filter(|config| config.config_source == 1);
        let own = own.map(|config| format!("{}={}", config.name, config.value.as_deref().unwrap_or("null")));
        format!("[{}]", own.collect::<Vec<_>>().join(" "))
    }

    fn creations(&mut self) {
        for (number, (who, configs)) in TOOLS.iter().enumerate() {
            let topic = format!("made-{number}");
            let config = |(key, value): &(&str, &str)| {
                CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
            };
            let response = match self.create(plain(&topic).with_configs(configs.iter().map(config).collect()))
            {
                Ok(()) => self.own(&topic),
                Err(rejection) => rejection,
            };
            self.note(&format!("made by {who}"), &response);
        }
        let null = CreatableTopicConfig::default().with_name(text("retention.ms")).with_value(None);
        let outcome = self.create(plain("null").with_configs(vec![null]));
        self.note("made with a config that is null", &format!("{outcome:?}"));
        self.create(plain("taken.name")).expect("a topic");
        let long = "x".repeat(250);
        for topic in
            ["taken.name", "taken_name", "taken-name", "", ".", "..", "a b", "a/b", "é", &long, &long[1..]]
        {
            let outcome = self.create(plain(topic));
            self.note(&format!("made with the name {topic:?}"), &format!("{outcome:?}"));
        }
        for (partitions, factor) in [(-1, -1), (0, 1), (-2, 1), (1, 0), (1, -2), (1, 2), (0, 0)] {
            let topic = plain(&format!("counts-{}-{}", partitions + 2, factor + 2));
            let outcome = self.create(topic.with_num_partitions(partitions).with_replication_factor(factor));
            self.note(
                &format!("made with {partitions} partitions of {factor} replicas"),
                &format!("{outcome:?}"),
            );
        }
        let assignments: &[&[(i32, &[i32])]] = &[
            &[(0, &[1]), (1, &[1])],
            &[(1, &[1]), (0, &[1])],
            &[(1, &[1]), (2, &[1])],
            &[(0, &[1]), (0, &[1])],
            &[(0, &[1, 1])],
            &[(0, &[7])],
            &[(0, &[])],
            &[(0, &[1]), (1, &[1, 7])],
        ];
        for (number, assigned) in assignments.iter().enumerate() {
            let assignment = |(partition, brokers): &(i32, &[i32])| {
                CreatableReplicaAssignment::default()
                    .with_partition_index(*partition)
                    .with_broker_ids(brokers.iter().map(|id| (*id).into()).collect())
            };
            let topic = plain(&format!("assigned-{number}"))
                .with_assignments(assigned.iter().map(assignment).collect());
            let outcome = self.create(topic.clone().with_num_partitions(-1).with_replication_factor(-1));
            self.note(&format!("made with the replicas {assigned:?}"), &format!("{outcome:?}"));
            if number == 0 {
                let outcome = self.create(topic.with_name(name("assigned-and-counted")));
                self.note("made with replicas and their number", &format!("{outcome:?}"));
            }
        }
    }

    fn growth(&mut self) {
        self.create(plain("grown").with_num_partitions(2)).expect("a topic");
        type Assignments<'a> = Option<&'a [&'a [i32]]>;
        let wishes: &[(&str, i32, Assignments<'_>)] = &[
            ("grown", 2, None),
            ("grown", 1, None),
            ("grown", -1, None),
            ("grown", 4, Some(&[&[1]])),
            ("grown", 3, Some(&[&[7]])),
            ("grown", 3, Some(&[&[1, 1]])),
            ("grown", 3, Some(&[&[]])),
            ("grown", 3, Some(&[&[1]])),
            ("grown", 5, None),
            ("missing", 5, None),
        ];
        for (topic, count, assigned) in wishes {
            let list = |list: &&[i32]| {
                CreatePartitionsAssignment::default()
                    .with_broker_ids(list.iter().map(|id| (*id).into()).collect())
            };
            let wish = CreatePartitionsTopic::default()
                .with_name(name(topic))
                .with_count(*count)
                .with_assignments(assigned.map(|lists| lists.iter().map(list).collect()));
            let request = CreatePartitionsRequest::default().with_topics(vec![wish]).with_timeout_ms(9000);
            let response = &self.client.call(3, &request).results[0];
            let outcome = outcome(response.error_code, response.error_message.as_deref());
            self.note(&format!("{topic}, partitions {count} {assigned:?}"), &format!("{outcome:?}"));
        }
    }

    fn brokers(&mut self) {
        for (owner, who, source) in [("", "all brokers", 3), ("1", "broker", 2)] {
            for (key, values) in BROKER_VALUES {
                for value in *values {
                    let response = match self.alter(BROKER, owner, &[(0, key, Some(value))]) {
                        Ok(()) => self.value(BROKER, "1", key, source),
                        Err(rejection) => rejection,
                    };
                    self.note(&format!("{who} {key}={value:?}"), &response);
                }
                let _ = self.alter(BROKER, owner, &[(1, key, None)]);
            }
            let _ = self.alter(BROKER, owner, &[(0, "log.retention.ms", Some("5000"))]);
            self.value(BROKER, "1", "log.retention.ms", source);
            let found = self.describe(TOPIC, "values", Some(&["retention.ms"])).expect("described");
            self.note(&format!("a topic's retention.ms with {who}'s log.retention.ms"), &shown(&found[0]));
            let _ = self.alter(BROKER, owner, &[(1, "log.retention.ms", None)]);
            eventually("it is gone", || {
                let found = self.describe(BROKER, "1", Some(&["log.retention.ms"])).expect("described");
                found[0].config_source == 5
            });
        }
    }

    fn defaults(&mut self) {
        for (kind, owner, who) in
            [(TOPIC, "values", "a topic's"), (BROKER, "1", "a broker's"), (GROUP, "readers", "a group's")]
        {
            for config in self.describe(kind, owner, None).expect("described") {
                self.note(&format!("{who} {}", config.name), &shown(&config));
            }
        }
        for (kind, owner) in [(TOPIC, "missing"), (BROKER, "7"), (GROUP, ""), (16, "")] {
            let outcome = self.describe(kind, owner, None).map(|_| ());
            self.note(&format!("configs of {owner:?}, a resource of type {kind}"), &format!("{outcome:?}"));
        }
        let chosen = self.describe(TOPIC, "values", Some(&["retention.ms", "made.up"])).expect("described");
        self.note("chosen configs", &format!("{}", chosen.len()));
        let none = self.describe(TOPIC, "values", Some(&[])).expect("described");
        self.note("no chosen configs are all", &format!("{}", none.len() > 30));
    }
}

fn plain(topic: &str) -> CreatableTopic {
    CreatableTopic::default().with_name(name(topic)).with_num_partitions(1).with_replication_factor(1)
}

/// All that DescribeConfigs reports of a config.
fn shown(config: &DescribeConfigsResourceResult) -> String {
    if ["log.dirs", "advertised.listeners"].contains(&config.name.as_str()) {
        return format!("type {}, of this machine", config.config_type);
    }
    let mut shown =
        format!("{:?} source {} type {}", config.value.as_deref(), config.config_source, config.config_type);
    for (is_so, what) in [(config.read_only, " read-only"), (config.is_sensitive, " sensitive")] {
        shown.push_str(if is_so { what } else { "" });
    }
    for synonym in &config.synonyms {
        let value = synonym.value.as_deref().unwrap_or("null");
        write!(shown, ", {}={value} {}", synonym.name, synonym.source).expect("text");
    }
    shown
}

fn transcript(address: SocketAddr, apply_time: Duration) -> String {
    let client = Client::try_connect(address, DEADLINE).expect("the broker listens");
    let mut probe = Probe { client, apply_time, transcript: String::new() };
    probe.values();
    probe.defaults();
    probe.groups();
    probe.operations();
    probe.replacements();
    probe.creations();
    probe.growth();
    probe.brokers();
    probe.transcript
}

/// The file with Kafka's recorded responses.
fn kept() -> PathBuf {
    root().join("tests/e2e/broker/configs.txt")
}

/// Responses by their requests.
fn responses(transcript: &str) -> BTreeMap<&str, &str> {
    transcript.lines().filter_map(|line| line.split_once(" -> ")).collect()
}

/// Where ours differs on purpose: the request's prefix, and why.
const DIFFERENT: &[(&str, &str)] = &[
    ("topic segment.bytes=", "small segments are taken, as by Kafka before 4.0"),
    ("topic message.format.version=", "old tools send it still"),
    ("topic message.downconversion.enable=", "old tools send it still"),
    ("a topic's flush.messages", "what is acknowledged is on disk"),
    ("a broker's log.flush.interval.messages", "what is acknowledged is on disk"),
    ("a broker's group.initial.rebalance.delay.ms", "a group's first member needn't wait"),
    ("a broker's inter.broker.listener.name", "only the listeners in use are named"),
    ("a broker's listener.security.protocol.map", "only the listeners in use are named"),
    ("a broker's log.cleaner.dedupe.buffer.size", "the broker has tens of MiB in all"),
    ("group share.auto.offset.reset=", "the message names the value once"),
    ("group share.isolation.level=", "the message has the values in another order"),
    ("a broker's broker.id", "no number stands for none"),
    (
        "topic, set cleanup.policy Some(\"compact, delete\"), subtract",
        "Kafka misses the word behind the blank",
    ),
    ("made with 1 partitions of 2 replicas", "no log directory is cordoned"),
    ("all brokers log.cleanup.policy=\"delete,delete\"", "a repeated word counts once, as before Kafka 4.4"),
    ("broker log.cleanup.policy=\"delete,delete\"", "a repeated word counts once, as before Kafka 4.4"),
    ("all brokers made.up=", "a name that nothing reads is a typing error"),
    ("broker made.up=", "a name that nothing reads is a typing error"),
];

/// Whether two responses agree. Fewer configs are read-only here, and we may add a message where Kafka sends
/// only a code. Where Kafka gives the numbers of a group config's bounds, we name the brokers' configs.
fn agree(ours: &str, theirs: &str) -> bool {
    let code = theirs.strip_suffix(" \")");
    let bounded = ours.split_once(" than or equal to group.").and_then(|(head, _)| head.rsplit_once(' '));
    ours == theirs
        || ours == theirs.replace(" read-only", "")
        || code.is_some_and(|code| code.starts_with("Err") && ours.starts_with(code))
        || bounded.is_some_and(|(must_be, _)| theirs.starts_with(must_be))
}

#[test]
fn configs_are_accepted_described_and_rejected_as_by_kafka() {
    let server = Server::start(&["--broker-id", "1"]);
    let ours = transcript(server.addresses().kafka, Duration::ZERO);
    let (ours, kept) = (responses(&ours), std::fs::read_to_string(kept()).expect("what Kafka said"));
    let (mut differing, mut used) = (Vec::new(), BTreeSet::new());
    for (question, theirs) in responses(&kept) {
        let response = ours.get(question).copied().unwrap_or("nothing");
        if agree(response, theirs) {
            continue;
        }
        match DIFFERENT.iter().find(|(beginning, _)| question.starts_with(beginning)) {
            Some((beginning, _)) => drop(used.insert(*beginning)),
            None => differing.push(format!("{question}\n    Kafka: {theirs}\n    ours:  {response}")),
        }
    }
    assert!(differing.is_empty(), "{} responses differ:\n{}", differing.len(), differing.join("\n"));
    let unused: Vec<_> = DIFFERENT.iter().filter(|(beginning, _)| !used.contains(beginning)).collect();
    assert!(unused.is_empty(), "these don't differ any more: {unused:?}");
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn apache_kafka_responds_to_config_requests_as_recorded() {
    let Some(kafka) = Kafka::start() else { return };
    let server = Server::start(&["--broker-id", "1"]);
    let ours = transcript(server.addresses().kafka, Duration::ZERO);
    let (ours, theirs) = (responses(&ours), transcript(kafka.address, APPLY_TIME));
    // Leave out configs that Loggos lacks, and the listeners, whose ports change with each run.
    let is_covered = |line: &&str| {
        line.split_once(" -> ")
            .is_some_and(|(probe, _)| ours.contains_key(probe) && probe != "a broker's listeners")
    };
    let theirs: String = theirs.lines().filter(is_covered).flat_map(|line| [line, "\n"]).collect();
    if std::env::var("LOGGOS_CONFIGS").is_ok_and(|wish| wish == "write") {
        std::fs::write(kept(), &theirs).expect("a file");
    }
    assert_eq!(theirs, std::fs::read_to_string(kept()).expect("the text"), "Kafka says something else now");
}

#[test]
fn tools_find_a_version_and_no_override_that_kafka_would_reject() {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    client.create("_schemas", &[1], &[("loggos.schemas.writable", "true")]);
    client.create("clicks", &[1], &[("loggos.expose", "appended"), ("retention.ms", "-1")]);
    let mut describe = |kind, name| {
        let resource =
            DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
        client
            .call(4, &DescribeConfigsRequest::default().with_resources(vec![resource]))
            .results
            .remove(0)
            .configs
    };

    // MirrorMaker 2 hands these to its target.
    for (topic, expected) in [("_schemas", "cleanup.policy"), ("clicks", "retention.ms")] {
        let copied = describe(2, topic).into_iter().filter(|one| one.config_source == 1 && !one.read_only);
        assert_eq!(Vec::from_iter(copied.map(|one| one.name.to_string())), [expected]);
    }

    let version = describe(4, "1").into_iter().find(|one| one.name == text("inter.broker.protocol.version"));
    assert_eq!(version.and_then(|one| one.value), Some(text("4.3")));
}
