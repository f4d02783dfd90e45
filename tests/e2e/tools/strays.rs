//! Records that a broker has set aside: `doctor`, the console and the metrics show them until the printed
//! command drops them.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, http_get};

use crate::support::directories::copy;
use crate::support::doctor::{Doctor, Kind, failed_checks};
use crate::support::scratch::Scratch;

fn stray_bytes(server: &Server) -> Option<f64> {
    let metrics = http_get(server.addresses().http, "/metrics").1;
    metrics.lines().find_map(|line| line.strip_prefix("loggos_broker_stray_bytes ")?.parse().ok())
}

#[test]
fn a_stray_is_reported_until_the_printed_command_drops_it() {
    let mut other = Server::start(&[]);
    for topic in ["orders", "payments"] {
        Brokers::new(&other.bootstrap()).create(topic, 1, 1, &[]);
        Brokers::new(&other.bootstrap()).produce(topic, 0, &batch_of(["record"]));
    }
    other.stop();

    let mut server = Server::start(&["--broker-id", "1"]);
    server.stop();
    let strays = server.data_dir().join("broker/stray/1000");
    fs::create_dir_all(&strays).expect("a directory");
    for directory in ["orders-0", "payments-0"] {
        copy(&other.data_dir().join("broker").join(directory), &strays.join(directory));
    }
    copy(&strays.join("orders-0"), &strays.join("nameless-0"));
    fs::write(strays.join("nameless-0/replica.json"), "corrupt").expect("written");
    server.restart();

    let is_reported = || failed_checks(&server, "finding").1.iter().any(|text| text.contains("set aside"));
    let found =
        [Kind::StrayUnknownPartition, Kind::StrayUnidentified].map(|kind| Doctor::of(&server).finds(kind));
    eventually("the gauge counts them", || stray_bytes(&server).is_some_and(|bytes| bytes > 0.0));

    assert_eq!(failed_checks(&server, "name").0, Some(2));
    let printed = found[0].command("drop-strays");
    assert_eq!(found[1].command("drop-strays"), printed);
    assert!(http_get(server.addresses().http, "/ui/brokers/1").1.contains(printed));

    let scratch = Scratch::new();
    let command = format!("{} --bootstrap {}", printed.trim_start_matches("loggos "), server.bootstrap());
    scratch.run(&command, 0, &["orders-0", "payments-0", "nothing was changed"]);
    assert!(strays.join("orders-0").exists());

    scratch.ok(&format!("{command} --topic orders --execute"));
    assert!(!strays.join("orders-0").exists() && strays.join("payments-0").exists());

    scratch.ok(&format!("{command} --execute"));
    assert!(!strays.join("payments-0").exists() && !is_reported());
    eventually("the gauge returns to zero", || stray_bytes(&server) == Some(0.0));
}

#[test]
fn a_stray_of_a_live_partition_goes_once_its_leader_is_started() {
    let (mut first, mut second) = Server::pair(&STEADY);
    Client::connect(&first).create("orders", &[2], &[]);
    Brokers::new(&first.bootstrap()).produce("orders", 0, &batch_of(["record"]));
    second.stop();
    first.stop();

    let strays = first.data_dir().join("broker/stray/1000");
    fs::create_dir_all(&strays).expect("a directory");
    copy(&second.data_dir().join("broker/orders-0"), &strays.join("orders-0"));
    first.restart();

    let unverified = Doctor::of(&first).finds(Kind::StrayUnverified);
    second.restart();
    unverified.goes();
    eventually("it is deleted", || !strays.join("orders-0").exists());
}
