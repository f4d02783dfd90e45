//! The agent, the mirror and the load, each with one client config and the permissions that the guide names.

use std::fs::File;
use std::io::Write;

use loggos_harness::{STEADY, Server, eventually};

use super::fixture::Fixture;
use crate::support::scratch::{Scratch, records, values};

#[test]
fn records_are_shipped_mirrored_both_ways_and_loaded() {
    let (site, plain) = (Fixture::start(Scratch::new(), ""), Server::start(&STEADY));
    let (dir, plain) = (&site.dir, plain.bootstrap());
    dir.ok("user create agent --produce logs");
    dir.ok("user create source --mirror-from logs");
    dir.ok("user create target --mirror-to back.* --group readers");
    // Users of earlier versions lack it.
    dir.ok("acl delete allow target read group __loggos_mirror.*");
    dir.ok("user create load --consume back.replies");
    dir.write("app.log", "one\ntwo\n");

    dir.ok("agent app.log --once --http-listen 127.0.0.1:0 --client-config agent.properties");
    dir.ok(&format!("mirror --once --from-config source.properties --to {plain}"));
    assert_eq!(values(&records(&plain, "logs", 2)), ["one", "two"]);
    dir.produce(&format!("replies --bootstrap {plain}"), "three\nfour\n");
    dir.ok(&format!("consume replies --group readers --from beginning --stop-at-end --bootstrap {plain}"));
    let back =
        format!("mirror --once --from {plain} --to-config target.properties --prefix back. --groups readers");
    dir.run(&back, 0, &["resets of groups are not mirrored"]);
    dir.run("group describe readers", 0, &["back.replies"]);
    site.run_as("load.properties", "load back.replies --to files", 0, "2 records");
    dir.run(&format!("mirror --once --from {} --to {plain}", site.server.bootstrap()), 1, &["SASL_SSL"]);
}

#[test]
fn an_agent_keeps_its_records_until_it_is_let_in() {
    let site = Fixture::start(Scratch::new(), "").with_app().with_variants();
    site.dir.write("app.log", "kept\n");
    site.dir.write("agent.toml", "client-config = 'wrong-password.conf'\ntopic = 'logs'");
    let agent = site.dir.start("agent app.log --http-listen 127.0.0.1:0 --config agent.toml");
    eventually("it names the login", || agent.log().contains("SASL_AUTHENTICATION_FAILED"));
    site.dir.write("wrong-password.conf", site.read("app.conf"));
    eventually("it names the ACL", || agent.log().contains("TOPIC_AUTHORIZATION_FAILED"));
    site.dir.ok("acl allow app write,create topic logs");
    let consumer = site.dir.start("consume logs --from beginning");
    eventually("the line arrives", || consumer.log().contains("kept"));
}

#[test]
fn a_revoked_topic_waits_while_an_agents_other_topics_flow() {
    let site = Fixture::start(Scratch::new(), "");
    let dir = &site.dir;
    dir.ok("user create agent --produce orders --produce debug");
    let inputs =
        ["orders", "debug"].map(|topic| format!("[[files]]\npaths = ['{topic}.log']\ntopic = '{topic}'\n"));
    dir.write("agent.toml", format!("commit-ms = 50\nspool.after-ms = 100\n{}", inputs.concat()));
    let append = |name: &str, line: &str| {
        let mut file = File::options().create(true).append(true).open(dir.path(name)).expect("a file");
        writeln!(file, "{line}").expect("writable");
    };
    let command = "agent --config agent.toml --http-listen 127.0.0.1:0 --client-config agent.properties";
    dir.ok("topic create debug --partitions 1");
    let debug = dir.start("consume debug --from beginning");
    let orders = dir.start("consume orders --from beginning");
    let agent = dir.start(command);
    append("debug.log", "line 0.");
    eventually("the first line arrives", || debug.log().contains("line 0."));

    dir.ok("acl deny agent write topic debug");
    let mut count = 0;
    eventually("the lines are refused", || {
        count += 1;
        append("debug.log", &format!("line {count}."));
        agent.log().contains("TOPIC_AUTHORIZATION_FAILED")
    });
    append("orders.log", "flows");
    eventually("the other topic flows", || orders.log().contains("flows"));

    dir.ok("acl delete deny agent write topic debug");
    eventually("every line arrives", || {
        let log = debug.log();
        (0..=count).all(|number| log.contains(&format!("line {number}.")))
    });
}
