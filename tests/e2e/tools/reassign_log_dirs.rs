//! `loggos topic reassign` between the log directories of one broker.

use loggos_harness::{STEADY, Server, eventually};

use crate::support::scratch::{Scratch, records, values};

#[test]
fn replicas_move_between_disks_and_a_move_can_be_previewed_and_cancelled() {
    let scratch = Scratch::new();
    let [old, new] = ["old", "new"].map(|name| scratch.path(name).display().to_string());
    let dirs = format!("{old},{new}");
    let own = ["--broker-id", "1", "--log-dirs", &dirs, "--set", "loggos.journal.bytes=8388608"];
    let server = Server::start(&[&own[..], &STEADY[..]].concat());
    let at = format!("--bootstrap {}", server.bootstrap());
    let reassign = |flags: &str| format!("topic reassign {flags} --on-broker 1 {at}");
    let count_in = |dir: &str| (0..2).filter(|n| scratch.path(&format!("{dir}/orders-{n}")).exists()).count();

    scratch.ok(&format!("topic create orders --partitions 2 {at}"));
    for partition in 0..2 {
        scratch.produce(&format!("orders --partition {partition} {at}"), "record\n");
    }
    assert_eq!((count_in("old"), count_in("new")), (1, 1));

    let empty_old = format!("--from-dir {old} --to-dir {new}");
    scratch.run(&reassign(&format!("{empty_old} --dry-run")), 0, &[&format!("{old} -> {new}")]);
    scratch.run(&reassign("orders --to-dir /nowhere"), 2, &["no log directory /nowhere", &new]);
    scratch.run(&reassign(&format!("orders --to-dir {new} --partitions 2")), 2, &["no replica of orders-2"]);
    scratch.run(&reassign("orders"), 2, &["--to-dir or --cancel"]);
    scratch.run(&reassign("orders --cancel"), 2, &["none of these replicas is moving"]);
    scratch.run(&format!("topic reassign orders --to-dir {new} --brokers 1 {at}"), 2, &["--brokers"]);
    assert_eq!(count_in("old"), 1);

    scratch.ok(&reassign(&empty_old));
    assert_eq!((count_in("old"), count_in("new")), (0, 2));
    assert_eq!(values(&records(&server.bootstrap(), "orders", 2)), ["record", "record"]);

    // At one byte per second, no replica of this size arrives.
    scratch.produce(&format!("orders --partition 0 {at}"), format!("{}\n", "x".repeat(100_000)));
    scratch.ok(&format!("config set replica.alter.log.dirs.io.max.bytes.per.second=1 --broker 1 {at}"));
    let waiting = scratch.start(&reassign(&format!("orders --partitions 0 --to-dir {old}")));
    eventually("the copy has begun", || scratch.path("old/future/orders-0").exists());
    scratch.run(&reassign(&format!("{empty_old} --dry-run")), 0, &["orders-0: stays in"]);
    scratch.run(&reassign("orders --cancel"), 0, &["orders-0: stays in"]);
    waiting.ends(1, &["failed or were cancelled"]);
    assert_eq!(count_in("new"), 2);
}
