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

#[test]
fn a_copy_without_a_fence_is_replaced_only_if_no_producer_has_written_it() {
    let (source, target, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (source.bootstrap(), target.bootstrap());
    let once = format!("mirror --once --from {from} --to {to} --on-recreated replace");
    let topics = ["untouched", "written", "wider", "fenced-late"];
    for topic in topics {
        // The mirror doesn't fence an existing topic.
        dir.ok(&format!("topic create {topic} --partitions 2 --bootstrap {to}"));
        dir.produce(&format!("{topic} --bootstrap {from}"), "old");
    }
    dir.ok(&once);

    dir.produce(&format!("written --partition 0 --bootstrap {to}"), "live");
    // The source has no such partition, so the mirror has stored no offset for it.
    dir.produce(&format!("wider --partition 1 --bootstrap {to}"), "live");
    dir.produce(&format!("fenced-late --partition 0 --bootstrap {to}"), "live");
    dir.ok(&format!("topic alter fenced-late --config loggos.append.offsets=given --bootstrap {to}"));
    for topic in topics {
        recreate(&dir, &format!("{topic} --bootstrap {from}"), "new");
    }

    dir.run(&once, 1, &["last offset that the mirror has stored", "delete written in the target"]);
    assert_eq!(values(&records(&to, "untouched", 1)), ["new"]);
    for topic in ["written", "wider", "fenced-late"] {
        assert!(records(&to, topic, 2).iter().any(|record| record["value"] == "live"), "{topic}");
    }
}

#[test]
fn a_fenced_original_is_never_replaced() {
    let (old, new, dir) = (Server::start(&STEADY), Server::start(&STEADY), Scratch::new());
    let (from, to) = (old.bootstrap(), new.bootstrap());
    let (original, copy) = (format!("orders --bootstrap {from}"), format!("orders --bootstrap {to}"));
    let back = format!("mirror --once --reverse --from {to} --to {from} --on-recreated replace");
    dir.produce(&original, "old");
    dir.ok(&format!("mirror --once --from {from} --to {to}"));
    dir.ok(&format!("topic alter {copy} --config loggos.append.offsets=assigned"));
    dir.produce(&copy, "live");
    dir.ok(&back);

    // The first run's origins expire, because nothing renews them.
    dir.ok(&format!("group delete __loggos_mirror --bootstrap {to}"));
    dir.ok(&back);

    recreate(&dir, &copy, "new");
    dir.run(&back, 1, &["was once the original"]);
    assert_eq!(values(&records(&from, "orders", 2)), ["old", "live"]);
}
