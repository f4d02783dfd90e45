//! Kafka's tools on our ACLs and quotas, and a Kafka 3.9 broker on the same tree as ours.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use loggos_harness::wire::{Client, text};
use loggos_harness::{DEADLINE, Java, Process, STEADY, Server, child_log, eventually, free_port, loggos_ok};
use loggos_protocol::kafka::messages::DescribeConfigsRequest;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;

use super::acls::AUTHORIZER;
use super::fixture::Fixture;
use crate::support::requests::write;
use crate::support::scratch::Scratch;

/// Java, with the jars of one of the peers.
pub fn java(peer: &str) -> Command {
    let mut command = Java::of(peer).heap("400m").lean().log_level("warn").command();
    command.stdin(Stdio::null());
    command
}

#[tokio::test]
#[ignore = "needs Kafka's tools: make interop"]
async fn apache_kafka_tools_manage_acls_and_quotas() {
    let fixture = Fixture::new(Server::secured(&[]));
    fixture.run("user create boss --admin", 0, &[]);
    fixture.run("user create shop", 0, &[]);
    let tool = |main: &str, user: &str, line: &str, expected: &str| {
        let mut command = java("kafka-tools");
        command.args([main, "--bootstrap-server", &fixture.server.bootstrap(), "--command-config"]);
        let output = command
            .arg(fixture.scratch.path(&format!("{user}.properties")))
            .args(line.split(' '))
            .output()
            .expect("Java starts");
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(
            printed.contains(expected) && output.status.success() == (user == "boss"),
            "{line}: {printed}"
        );
    };
    let (acls, configs) = ("org.apache.kafka.tools.AclCommand", "org.apache.kafka.tools.ConfigCommand");
    let producer = "--allow-principal User:shop --producer --topic orders --resource-pattern-type prefixed";
    tool(acls, "boss", &format!("--add {producer}"), "Adding ACLs");
    fixture.run("why shop write orders-eu", 0, &["yes"]);
    tool(
        acls,
        "boss",
        "--list --topic orders-eu --resource-pattern-type match",
        "principal=User:shop, host=*, operation=WRITE",
    );
    tool(acls, "shop", "--list", "ClusterAuthorizationException");
    tool(acls, "boss", &format!("--remove --force {producer}"), "");
    assert_eq!(fixture.output("acl list shop"), "");

    tool(
        configs,
        "boss",
        "--alter --user shop --client-defaults --add-config consumer_byte_rate=2048,request_percentage=12.5",
        "Completed",
    );
    tool(configs, "boss", "--alter --ip 127.0.0.9 --add-config connection_creation_rate=7", "Completed");
    fixture.run("quota list", 0, &["user shop, client-id <default>", "2KiB/s", "12.5", "ip 127.0.0.9"]);
    fixture.output("quota set shop --produce 1KiB/s");
    tool(configs, "boss", "--describe --entity-type users", "producer_byte_rate=1024");
    tool(configs, "boss", "--alter --user shop --delete-config producer_byte_rate", "Completed");
    tool(configs, "shop", "--describe --entity-type clients", "ClusterAuthorizationException");
}

/// The two don't replicate each other's partitions, so the requests here need none.
#[test]
#[ignore = "needs Kafka 3.9: make interop"]
fn apache_kafka_3_9_and_loggos_obey_each_others_acls_and_quotas() {
    const OPEN: &str = "allow.everyone.if.no.acl.found=true";
    let ours = Server::start(
        &[&STEADY[..], &["--set", AUTHORIZER, "--set", OPEN, "--set", "loggos.audit=off"]].concat(),
    );
    let (scratch, theirs) = (Scratch::new(), SocketAddr::from(([127, 0, 0, 1], free_port())));
    let (tree, logs) = (ours.addresses().coordinator.expect("a combined server"), scratch.path("logs"));
    scratch.write(
        "kafka.properties",
        format!(
            "broker.id=9\nlisteners=PLAINTEXT://{theirs}\nzookeeper.connect={tree}\n\
        log.dirs={}\nlog.cleaner.enable=false\n{AUTHORIZER}\n{OPEN}\n",
            logs.display()
        ),
    );
    let mut command = java("kafka-on-zookeeper");
    let _kafka = Process::start(
        command
            .arg("kafka.Kafka")
            .arg(scratch.path("kafka.properties"))
            .stdout(child_log())
            .stderr(child_log()),
    );
    eventually("Kafka listens", || Client::try_connect(theirs, DEADLINE).is_ok());
    for (writer, reader) in [(ours.addresses().kafka, theirs), (theirs, ours.addresses().kafka)] {
        let tool =
            |line: &str| loggos_ok(&format!("{line} --bootstrap {writer}").split(' ').collect::<Vec<_>>());
        let connect = || Client::try_connect(reader, DEADLINE).expect("a connection");
        let topic =
            DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text("orders"));
        let request = DescribeConfigsRequest::default().with_resources(vec![topic]);
        let is_denied = || connect().call(4, &request).results[0].error_code == 29;
        assert!(!is_denied());
        for pattern in ["orders", "ord*", "*"] {
            tool(&format!("acl deny ANONYMOUS describe-configs topic {pattern}"));
            eventually("the other denies", is_denied);
            tool(&format!("acl delete deny ANONYMOUS describe-configs topic {pattern}"));
            eventually("the other allows", || !is_denied());
        }
        let is_throttled = || connect().call(9, &write("orders", 1)).throttle_time_ms > 0;
        for entity in ["ANONYMOUS --client-id *", "*"] {
            tool(&format!("quota set {entity} --produce 50"));
            eventually("the other throttles", is_throttled);
            tool(&format!("quota delete {entity}"));
            eventually("the other has stopped throttling", || !is_throttled());
        }
    }
}
