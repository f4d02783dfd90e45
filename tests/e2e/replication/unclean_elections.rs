//! The logs decide an unclean election, and `doctor` reports the records that it has cost.

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually, loggos_ok};
use loggos_protocol::kafka::messages::MetadataRequest;

use crate::support::directories::copy;
use crate::support::doctor::{Doctor, Kind};
use crate::support::requests::{create_on, end, written};

const TOPICS: [&str; 2] = ["orders", "payments"];

fn first(cluster: &Cluster) -> &Server {
    cluster.first.as_ref().expect("the coordinator's own")
}

fn run(cluster: &Cluster, command: &str) -> String {
    let command = format!("{command} --bootstrap {}", first(cluster).bootstrap());
    loggos_ok(&Vec::from_iter(command.split(' ')))
}

fn await_brokers(cluster: &Cluster, count: usize) {
    eventually("the brokers are known", || {
        Client::connect(first(cluster)).call(9, &MetadataRequest::default()).brokers.len() == count
    });
}

/// Two topics on brokers 11 and 12, both killed. Broker 11 has one record of each, and broker 12 has two.
fn killed_in_turn() -> Cluster {
    let mut cluster = Cluster::combined(&["--session-timeout-ms", "3000"]);
    await_brokers(&cluster, 3);
    for topic in TOPICS {
        create_on(first(&cluster), topic, &[11, 12], "1");
        written(&mut Client::connect(&cluster.brokers[0]), topic, -1);
    }

    cluster.brokers[0].stop();
    for topic in TOPICS {
        written(&mut Client::connect(&cluster.brokers[1]), topic, -1);
    }
    cluster.brokers[1].kill();
    await_brokers(&cluster, 1);
    cluster
}

/// Starts a broker on a copy of its directory, as after a restore from files.
fn restart_on_copy(server: &mut Server) {
    let restored = server.data_dir().with_file_name("restored");
    copy(server.data_dir(), &restored);
    server.move_to(&restored);
    server.restart();
}

#[test]
fn after_a_restore_from_files_one_command_elects_the_longest_logs_of_all_topics() {
    let mut cluster = killed_in_turn();
    cluster.brokers.iter_mut().for_each(restart_on_copy);
    await_brokers(&cluster, 3);

    let leaderless = Doctor::of(first(&cluster)).finds(Kind::NoLeader);
    let command = leaderless.command("--all-topics").trim_start_matches("loggos ");
    eventually("both ends are shown", || {
        let preview = run(&cluster, command);
        ["orders-0: leader none -> 12", "broker 11 ends at offset 1 in", "broker 12 ends at offset 2 in"]
            .iter()
            .all(|line| preview.contains(line))
    });

    let result = run(&cluster, &format!("{command} --execute"));
    for topic in TOPICS {
        assert!(result.contains(&format!("{topic}-0: leader none -> 12")), "{result}");
        eventually("both are in sync", || cluster.in_sync(topic) == Some(2));
        assert_eq!(end(&cluster.brokers[1], topic), 2);
    }
    leaderless.goes();
}

#[test]
fn a_wiped_replica_reports_an_empty_log_and_loses() {
    let mut cluster = killed_in_turn();
    std::fs::remove_dir_all(cluster.brokers[1].data_dir()).expect("it is wiped");
    cluster.brokers.iter_mut().for_each(Server::restart);
    await_brokers(&cluster, 3);

    let command = "topic elect-leaders --unclean orders";
    eventually("its end is shown", || run(&cluster, command).contains("broker 12 ends at offset 0 without"));
    let result = run(&cluster, &format!("{command} --execute"));
    assert!(result.contains("orders-0: leader none -> 11"), "{result}");
}

#[test]
fn the_logs_decide_among_the_replicas_that_a_topics_config_lets_win() {
    let mut cluster = Cluster::combined(&["--session-timeout-ms", "3000"]);
    await_brokers(&cluster, 3);
    let coordinator = first(&cluster).addresses().coordinator.expect("a combined server").to_string();
    let mut leader = Server::start(&["--coordinator", &coordinator, "--broker-id", "13"]);
    await_brokers(&cluster, 4);
    create_on(first(&cluster), "orders", &[13, 11, 12], "1");

    for follower in &mut cluster.brokers {
        written(&mut Client::connect(&leader), "orders", -1);
        follower.stop();
    }
    eventually("the leader is alone", || cluster.rows("orders")[0][4] == "13");
    leader.stop();
    cluster.brokers.iter_mut().for_each(Server::restart);
    await_brokers(&cluster, 3);

    run(&cluster, "topic alter orders --config unclean.leader.election.enable=true");
    eventually("the later of the two leads", || end(&cluster.brokers[1], "orders") == 2);
}

#[test]
fn doctor_reports_the_acknowledged_records_that_an_unclean_election_has_cost() {
    let mut cluster = killed_in_turn();
    cluster.brokers[0].restart();
    await_brokers(&cluster, 2);
    let result = run(&cluster, "topic elect-leaders --unclean orders --execute");
    assert!(result.contains("leader none -> 11") && result.contains("broker 12 is down"), "{result}");
    cluster.brokers[1].restart();

    let truncated = Doctor::of(first(&cluster)).finds(Kind::StrayTruncated);
    assert!(truncated.finding.contains("aside/orders-0/1-2-"), "{}", truncated.finding);
    truncated.run("dump-log --records");

    run(&cluster, &format!("{} --execute", truncated.command("drop-strays").trim_start_matches("loggos ")));
    truncated.goes();
}
