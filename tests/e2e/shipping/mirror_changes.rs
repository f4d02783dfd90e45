//! `loggos mirror` while topics grow, lose records, or are deleted and created again.

use loggos_client::{Admin, Cluster, ClusterConfig};
use loggos_harness::{STEADY, Server, eventually, free_port, http_get};
use loggos_protocol::ids::{Offset, PartitionId, TopicPartition};
use rustix::process::Signal;

use crate::support::scratch::{Scratch, records, values};

fn recreate(dir: &Scratch, topic: &str, lines: &str) {
    dir.ok(&format!("topic delete {topic}"));
    dir.ok(&format!("topic create {topic}"));
    dir.produce(topic, lines);
}

#[test]
fn a_recreated_topic_is_paused_while_the_others_go_on() {
    let (source, target, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to, http) = (source.bootstrap(), target.bootstrap(), format!("127.0.0.1:{}", free_port()));
    let (orders, other) = (format!("orders --bootstrap {from}"), format!("other --bootstrap {from}"));
    dir.produce(&orders, "old\nsame");
    dir.produce(&other, "a");
    let mirror =
        dir.start(&format!("mirror --from {from} --to {to} --topics orders,other --http-listen {http}"));
    records(&to, "orders", 2);
    // Neither the offsets nor the last record betray the new topic.
    mirror.signal(Signal::STOP);
    recreate(&dir, &orders, "new\nsame\nmore");
    dir.ok(&format!("topic alter {other} --partitions 2"));
    dir.produce(&format!("{other} --partition 1"), "b");
    mirror.signal(Signal::CONT);
    eventually("it is paused", || {
        http_get(http.parse().expect("an address"), "/status").1.contains("created again")
    });
    records(&to, "other", 2);
    assert_eq!(values(&records(&to, "orders", 2)), ["old", "same"]);
    dir.ok(&format!("topic delete orders --bootstrap {to}"));
    assert_eq!(values(&records(&to, "orders", 3)), ["new", "same", "more"]);
    assert_eq!(mirror.log().matches("created again").count(), 1);
}

#[test]
fn a_topic_that_was_recreated_between_runs_is_replaced_only_on_request() {
    let (source, target, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (source.bootstrap(), target.bootstrap());
    let (orders, once) =
        (format!("orders --bootstrap {from}"), format!("mirror --once --from {from} --to {to}"));
    dir.produce(&orders, "old\nsame");
    dir.ok(&once);
    recreate(&dir, &orders, "new\nsame\nmore");
    dir.run(&once, 1, &["created again", "--prefix", "--on-recreated"]);
    dir.run(&format!("mirror --from {from} --to {to} --on-recreated stop"), 1, &["created again"]);
    let stranger = Server::start(&STEADY);
    dir.produce(&format!("orders --bootstrap {}", stranger.bootstrap()), "x");
    let mistyped = format!("mirror --once --from {} --to {to} --on-recreated replace", stranger.bootstrap());
    dir.run(&mistyped, 1, &["different cluster"]);
    assert_eq!(values(&records(&to, "orders", 2)), ["old", "same"]);
    dir.ok(&format!("{once} --on-recreated replace"));
    assert_eq!(values(&records(&to, "orders", 3)), ["new", "same", "more"]);
}

#[tokio::test]
async fn retention_on_either_side_stops_nothing_and_a_loss_is_reported() {
    let (source, target, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (source.bootstrap(), target.bootstrap());
    let (orders, once) =
        (format!("orders --bootstrap {from}"), format!("mirror --once --from {from} --to {to}"));
    let delete_before = async |bootstrap: &str, offset| {
        let topic_partition = TopicPartition { topic: "orders".into(), partition: PartitionId::new(0) };
        let admin = Admin::new(Cluster::new(ClusterConfig::new(bootstrap)));
        admin.delete_records(&topic_partition, Offset::new(offset)).await.expect("deleted");
    };
    dir.produce(&orders, "a");
    dir.ok(&once);
    delete_before(&to, 1).await;
    dir.ok(&once);
    dir.produce(&orders, "lost\nb");
    delete_before(&from, 2).await;
    dir.run(&once, 1, &["before they were mirrored"]);
    let copy = &records(&to, "orders", 1)[0];
    assert_eq!((copy["offset"].as_i64(), copy["value"].as_str()), (Some(2), Some("b")));
}

#[test]
fn an_opened_copy_is_never_replaced() {
    let (source, target, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (source.bootstrap(), target.bootstrap());
    let (orders, copy) = (format!("orders --bootstrap {from}"), format!("orders --bootstrap {to}"));
    let once = format!("mirror --once --from {from} --to {to} --on-recreated replace");
    dir.produce(&orders, "old");
    dir.ok(&once);
    dir.ok(&format!("topic alter {copy} --config loggos.append.offsets=assigned"));
    dir.produce(&copy, "live");

    recreate(&dir, &orders, "new");
    dir.run(&once, 1, &["open for producers"]);
    assert_eq!(values(&records(&to, "orders", 2)), ["old", "live"]);
}
