//! Servers start on `server.properties`, `zoo.cfg` and the variables of Kafka's images, in the shapes in
//! which people deploy them.

use std::net::SocketAddr;

use loggos_harness::wire::{Client, name, set_password, text};
use loggos_harness::{DEADLINE, Server, eventually, four_letter, free_address, free_port, loggos_ok};
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{DescribeConfigsRequest, MetadataRequest};

use crate::support::scratch::{Running, Scratch, records};
use crate::support::tree_client::{OPEN, connect, runtime};

/// The ports that no setting of Kafka names.
const PORTS: &str = "--http-listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0";
const KRAFT: &str = "process.roles=broker,controller node.id=7 controller.listener.names=CONTROLLER";
const TWO_LISTENERS: &str = "listeners=PLAINTEXT://{b},CONTROLLER://{c},HOST://{a} \
    advertised.listeners=PLAINTEXT://{b},HOST://{a} inter.broker.listener.name=PLAINTEXT \
    listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT";
const INTERNAL_TOPICS: &str = "offsets.topic.replication.factor=1 transaction.state.log.min.isr=1";

/// Settings separated by spaces, in which `{a}`, `{b}` and `{c}` are free addresses. Clients use `{a}`.
struct Deployment {
    dir: Scratch,
    addresses: [SocketAddr; 3],
}

impl Deployment {
    fn new() -> Self {
        Self { dir: Scratch::new(), addresses: [(); 3].map(|()| free_address()) }
    }

    fn filled(&self, settings: &str) -> String {
        let [a, b, c] = self.addresses.map(|address| address.to_string());
        let port = self.addresses[0].port().to_string();
        settings.replace("{a}", &a).replace("{b}", &b).replace("{c}", &c).replace("{port}", &port)
    }

    /// Starts a server with the settings as a file.
    fn start_file(&self, settings: &str, flags: &str) -> Running {
        self.dir.write("server.properties", self.filled(settings).replace(' ', "\n"));
        self.dir.start(&format!("serve --config server.properties --threads 1 {PORTS} {flags}"))
    }

    /// Starts a server with the settings as variables; names in capitals stay as they are.
    fn start_variables(&self, prefix: &str, settings: &str, flags: &str) -> Running {
        let name = |key: &str| match key.contains('.') || key == "listeners" {
            true => format!("{prefix}{}", key.to_uppercase().replace('_', "__").replace('.', "_")),
            false => key.to_owned(),
        };
        let settings = self.filled(settings);
        let pairs = settings.split_whitespace().map(|pair| pair.split_once('=').expect("a pair"));
        let variables: Vec<_> = pairs.map(|(key, value)| (name(key), value)).collect();
        let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        self.dir.start_with_variables(&self.filled(&format!("serve --threads 1 {PORTS} {flags}")), &variables)
    }

    fn connect(&self, server: &Running) -> Client {
        eventually("the server is up", || {
            assert!(!server.log().lines().any(|line| line.starts_with("loggos:")), "it didn't start");
            server.log().contains(" is up")
        });
        Client::try_connect(self.addresses[0], DEADLINE).expect("it listens")
    }

    /// It must be broker 7, keep records for 1,000 hours, and acknowledge one.
    #[track_caller]
    fn serves(&self, server: &Running) {
        let mut client = self.connect(server);
        let broker = DescribeConfigsResource::default().with_resource_type(4).with_resource_name(text("7"));
        let request =
            DescribeConfigsRequest::default().with_resources(vec![broker.with_configuration_keys(None)]);
        let configs = client.call(4, &request).results.remove(0).configs;
        let retention = configs.iter().find(|config| config.name.as_str() == "log.retention.hours");
        assert_eq!(retention.and_then(|config| config.value.as_deref()), Some("1000"));
        self.dir.produce(&format!("t --bootstrap {}", self.addresses[0]), "x\n");
        assert!(!records(&self.addresses[0].to_string(), "t", 1).is_empty());
    }
}

#[test]
fn files_of_a_single_server_work() {
    let common = format!("log.dirs=logs log.retention.hours=1000 num.io.threads=8 {INTERNAL_TOPICS}");
    for settings in [
        // With ZooKeeper, which isn't there; in KRaft mode; in Kubernetes.
        "broker.id=7 listeners=PLAINTEXT://{a} zookeeper.connect={c} zookeeper.connection.timeout.ms=18000"
            .to_owned(),
        format!(
            "{KRAFT} controller.quorum.bootstrap.servers={{c}} listeners=PLAINTEXT://{{a}},CONTROLLER://{{c}} \
             advertised.listeners=PLAINTEXT://{{a}},CONTROLLER://{{c}} log.flush.interval.messages=10000"
        ),
        "#init#broker.rack=#init# broker.id=7 listeners=OUTSIDE://{a},PLAINTEXT://{b} zookeeper.connect={c} \
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,OUTSIDE:PLAINTEXT"
            .to_owned(),
    ] {
        let deployment = Deployment::new();
        let server = deployment.start_file(&format!("{settings} {common}"), "--peer-listen 127.0.0.1:0");
        deployment.serves(&server);
        assert!(deployment.dir.path("logs/broker/t-0").is_dir());
    }
}

#[test]
fn variables_of_each_image_work() {
    let voter = format!("{KRAFT} controller.quorum.voters=7@{{c}} {TWO_LISTENERS}");
    let zookeeper = "broker.id=7 zookeeper.connect={c}";
    let kubernetes = "KAFKA_PORT=tcp://127.0.0.1:1 KAFKA_PORT_1_TCP_PORT=1 KAFKA_SERVICE_HOST=127.0.0.1";
    for (prefix, settings, flags) in [
        // Apache's example, and a project's own file with keys that Kafka lacks too.
        ("KAFKA_", format!("{voter} log.dirs=logs {kubernetes}"), ""),
        ("KAFKA_", format!("{voter} broker.id=7 max.message.bytes=1 buffer.memory=1 KAFKA_JMX_PORT=1"), ""),
        // Confluent's, with KRaft, with only an advertised listener, and with other settings of the JVM.
        ("KAFKA_", format!("{voter} metric.reporters=io.example.Reporter confluent.license.topic=x"), ""),
        (
            "KAFKA_",
            format!(
                "{zookeeper} advertised.listeners=DOCKER_OUT://{{a}} inter.broker.listener.name=DOCKER_OUT \
                 listener.security.protocol.map=DOCKER_OUT:PLAINTEXT allow.everyone.if.no.acl.found=true \
                 authorizer.class.name=kafka.security.authorizer.AclAuthorizer"
            ),
            "--listen {a}",
        ),
        (
            "KAFKA_",
            format!("{voter} max.request.size=1 KAFKA_LOG4J_LOGGERS=kafka=WARN KAFKA_HEAP_OPTS=-Xmx1g"),
            "",
        ),
        // Bitnami's, wurstmeister's and Testcontainers'.
        ("KAFKA_CFG_", format!("{voter} ALLOW_PLAINTEXT_LISTENER=yes KAFKA_ENABLE_KRAFT=yes"), ""),
        (
            "KAFKA_",
            format!("{zookeeper} host.name=127.0.0.1 KAFKA_PORT={{port}} advertised.host.name=localhost"),
            "",
        ),
        ("KAFKA_", format!("{voter} log.flush.interval.messages={}", i64::MAX), ""),
    ] {
        let deployment = Deployment::new();
        let settings = format!("{settings} log.retention.hours=1000 {INTERNAL_TOPICS} CLUSTER_ID=their-id");
        let server =
            deployment.start_variables(prefix, &settings, &format!("--peer-listen 127.0.0.1:0 {flags}"));
        deployment.serves(&server);
        let metadata = deployment.connect(&server).call(9, &MetadataRequest::default());
        assert_eq!(metadata.cluster_id.as_deref(), Some("their-id"));
    }
}

#[test]
fn three_voters_form_a_cluster_and_one_of_them_runs_no_broker() {
    let nodes = [(); 3].map(|()| Deployment::new());
    let voters: Vec<_> = (7..).zip(&nodes).map(|(id, node)| format!("{id}@{}", node.addresses[2])).collect();
    let start = |(id, node): (u8, &Deployment)| {
        let roles = if id == 9 { "controller" } else { "broker,controller" };
        let settings = format!(
            "process.roles={roles} node.id={id} controller.listener.names=CONTROLLER {TWO_LISTENERS} \
             controller.quorum.voters={} log.retention.hours=1000",
            voters.join(",")
        );
        node.start_variables(
            "KAFKA_",
            &settings,
            if id == 7 { "--bulk-listen {c}" } else { "--bulk-listen 127.0.0.1:0" },
        )
    };
    let servers: Vec<_> = (7..).zip(&nodes).map(start).collect();
    // These requests wait for a third broker with the producer's, and then race it to create the topic.
    let topic = MetadataRequestTopic::default().with_name(Some(name("t")));
    let request =
        MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(true);
    let mut rivals = [0, 1, 0, 1, 0, 1].map(|at| nodes[at].connect(&servers[at]));
    rivals.iter_mut().for_each(|rival| rival.send(9, &request).expect("a request"));
    nodes[0].serves(&servers[0]);
    for rival in &mut rivals {
        assert_eq!(rival.receive::<MetadataRequest>(9).expect("a response").topics[0].error_code, 0);
    }
    eventually("both brokers are there", || {
        nodes[1].connect(&servers[1]).call(9, &MetadataRequest::default()).brokers.len() == 2
    });
    assert!(
        nodes[2].dir.path("loggos-data/coordinator").is_dir()
            && !nodes[2].dir.path("loggos-data/broker").exists()
    );
}

#[test]
fn a_broker_without_the_controller_role_looks_for_the_ensemble() {
    let (first, node) = (Server::start(&[]), Deployment::new());
    let settings = "process.roles=broker node.id=7 controller.quorum.bootstrap.servers=one.invalid:9093 \
                    listeners=PLAINTEXT://{a} controller.listener.names=CONTROLLER log.retention.hours=1000";
    node.start_file(settings, "--dump-config").ends(0, &[r#"coordinator = "one.invalid:2181""#]);
    let ensemble = first.addresses().coordinator.expect("a combined server");
    node.serves(&node.start_file(settings, &format!("--coordinator {ensemble}")));
}

#[test]
fn zoo_cfg_and_myid_form_an_ensemble() {
    let nodes = [(); 3].map(|()| Deployment::new());
    let line =
        |(id, node): (u8, &Deployment)| format!("server.{id}={}:{}\r\n", node.addresses[1], free_port());
    let lines: String = (1..).zip(&nodes).map(line).collect();
    let start = |(id, node): (u8, &Deployment)| {
        // ZooKeeper's sample, or the file that comes with Kafka.
        let rest = if id == 1 {
            "tickTime=2000\ninitLimit=10"
        } else {
            "maxClientCnxns=0\nadmin.enableServer=false"
        };
        let text = node.filled("\u{feff}dataDir=.\r\nclientPort={port}\r\nclientPortAddress=127.0.0.1\r\n")
            + &lines
            + rest;
        node.dir.write("zoo.cfg", text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        node.dir.write("java.env", "JVMFLAGS=-Djute.maxbuffer=4000000");
        node.dir.write("myid", format!("{id}\r\n"));
        node.dir.start("coordinator --config zoo.cfg --http-listen 127.0.0.1:0")
    };
    let servers: Vec<_> = (1..).zip(&nodes).map(start).collect();
    eventually("all are up", || servers.iter().all(|server| server.log().contains(" is up")));
    eventually("two follow", || {
        nodes.iter().filter(|node| four_letter(node.addresses[0], "srvr").contains("follower")).count() == 2
    });
    // An election may cost the response.
    eventually("a node within jute.maxbuffer is created", || {
        runtime().block_on(async {
            let (client, data) = (connect(&nodes[0].addresses[0].to_string()).await, vec![7; 1_500_000]);
            matches!(
                client.create("/large", &data, &OPEN).await,
                Ok(_) | Err(zookeeper_client::Error::NodeExists)
            )
        })
    });
}

#[test]
fn logins_stay_required_and_secrets_stay_hidden() {
    let node = Deployment::new();
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
    node.dir
        .write("jaas.conf", format!("KafkaServer {{\r\n  {module}\r\n  user_app=\"hunter2\";\r\n}};\r\n"));
    let settings = "listeners=SASL_PLAINTEXT://{a},PLAINTEXT://{b} sasl.enabled.mechanisms=PLAIN ssl.key.password=hunter2 \
                    KAFKA_OPTS=-Djava.security.auth.login.config=jaas.conf";
    let server = node.start_variables("KAFKA_", settings, "--peer-listen 127.0.0.1:0");
    let anonymous = node.connect(&server).try_call(9, &MetadataRequest::default());
    assert!(anonymous.ok().is_none_or(|metadata| metadata.cluster_id.is_none()));
    eventually("it is refused", || server.log().contains("it has not logged in"));
    let log_in = |user: &str, password: &str, code| {
        let login = format!("sasl.mechanisms=PLAIN\nsasl.username={user}\nsasl.password={password}");
        node.dir.write("client", format!("security.protocol=SASL_PLAINTEXT\n{login}"));
        node.dir.run(&node.filled("topic list --client-config client --bootstrap {a}"), code, &[]);
    };
    log_in("app", "hunter2", 0);
    log_in("app", "other", 1);
    let mut open = Client::try_connect(node.addresses[1], DEADLINE).expect("it listens");
    assert_eq!(open.call(0, &set_password("scram", "pw")).results[0].error_code, 0);
    log_in("scram", "pw", 1);
    assert!(!server.log().contains("hunter2"));
}

#[test]
fn all_problems_are_reported_at_once_and_nothing_is_written() {
    let node = Deployment::new();
    let settings = "log.dirs=logs num.partitions=many authorizer.class.name=com.example.Authorizer \
                    max.request.size=1 delegation.token.secret.key=hunter2 node.id=7";
    let words = ["line 2: num.partitions", "line 3: authorizer.class.name", "line 4", "line 5"];
    node.start_file(settings, "").ends(2, &words);
    node.dir.run(
        "config check server.properties",
        2,
        &[&words[..], &["line 6: node.id: --broker-id 7"]].concat(),
    );
    assert!(!node.dir.path("logs").exists());

    node.dir.write("ok.properties", "listeners=SSL://:1\nssl.key.password=hunter2\nmax.request.size=1");
    let printed = loggos_ok(&["config", "check", &node.dir.path("ok.properties").to_string_lossy()]);
    assert!(printed.contains("ssl.key.password=***") && !printed.contains("hunter2"), "{printed}");
}

#[test]
fn variables_that_were_ignored_do_not_take_a_server_from_its_data() {
    let node = Deployment::new();
    let flags = "--listen {a} --peer-listen 127.0.0.1:0";
    let first = node.start_variables("KAFKA_", "log.retention.hours=1000", &format!("{flags} --broker-id 7"));
    node.serves(&first);
    drop(first);
    node.dir.write("own.toml", "[set]\nlog.retention.hours = 1000");
    let settings = "log.dirs=other broker.id=1 log.retention.hours=1 process.roles=broker \
                    controller.quorum.voters=1@{c} listeners=PLAINTEXT://{b} advertised.listeners=PLAINTEXT://{b}";
    let second = node.start_variables("KAFKA_", settings, &format!("{flags} --config own.toml"));
    node.serves(&second);
    assert_eq!(records(&node.addresses[0].to_string(), "t", 2).len(), 2);
    assert!(second.log().contains("KAFKA_LOG_DIRS: does not set --data-dir"));
}
