//! The planner's time and memory for 100,000 partitions on 30 brokers, and the bytes that it moves when three
//! brokers become four. Prints Markdown tables.
//!
//! Each large case runs in a process of its own, whose peak memory includes the cluster's description.
//!
//! `cargo bench -p loggos-benches --bench planner`

use std::collections::BTreeMap;
use std::io;
use std::process::Command;
use std::time::Instant;

use loggos_benches::kernel::memory_mib;
use loggos_benches::table::markdown;
use loggos_planner::{
    Broker, BrokerState, Cluster, Disk, Partition, Presence, Replicas, Scope, Topic, loads, next_moves,
    place, whole_plan,
};
use loggos_protocol::ids::{BrokerId, TopicName};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const CASES: [&str; 4] = ["even", "20 brokers become 30", "one broker is lost", "three brokers retire"];
const DISK_BYTES: u64 = 16 << 40;

#[expect(clippy::print_stdout, reason = "a bench reports on stdout")]
fn main() -> io::Result<()> {
    if let Some(case) = std::env::args().find(|argument| CASES.contains(&argument.as_str())) {
        println!("{}", measure(&large_cluster(&case)).join(" "));
        return Ok(());
    }

    let mut rows = Vec::new();
    for case in CASES {
        let output = Command::new(std::env::current_exe()?).arg(case).output()?;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let figures = String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect();
        rows.push((case.to_owned(), figures));
    }
    println!("{}\n", markdown(&["A round, ms", "The whole plan, ms", "Its moves", "Peak MiB"], &rows));

    let rows = [(1, 12), (10, 12), (100, 100)].map(|(topics, partitions)| {
        (format!("3 brokers become 4, {} partitions", topics * partitions), growth(topics, partitions))
    });
    println!("{}", markdown(&["Bytes moved / least possible", "Bytes moved / a quarter of all"], &rows));
    Ok(())
}

fn measure(cluster: &Cluster) -> [String; 4] {
    let began = Instant::now();
    std::hint::black_box(next_moves(cluster, Scope::Balance));
    let round_ms = began.elapsed().as_millis();

    let began = Instant::now();
    let (plan, _) = whole_plan(cluster, Scope::Balance);
    let plan_ms = began.elapsed().as_millis();

    let (_, peak_mib) = memory_mib(std::process::id());
    [round_ms.to_string(), plan_ms.to_string(), plan.moves.len().to_string(), format!("{peak_mib:.0}")]
}

/// The least possible is what the new broker holds in the end, since each of those bytes must be copied.
fn growth(topics: i32, partitions: i32) -> Vec<String> {
    let mut cluster = placed(3, topics, partitions);
    cluster.brokers.insert(BrokerId::new(3), broker(3));
    for broker in cluster.brokers.values_mut() {
        broker.rack = None;
    }

    let (plan, load_after) = whole_plan(&cluster, Scope::Balance);
    let moved: u64 = plan.moves.iter().map(|planned| planned.bytes).sum();
    let least = load_after[&BrokerId::new(3)].bytes;
    let quarter = loads(&cluster).values().map(|load| load.bytes).sum::<u64>() / 4;
    [least, quarter].map(|base| format!("{:.2}", moved as f64 / base as f64)).into()
}

fn large_cluster(case: &str) -> Cluster {
    let first_brokers = if case == CASES[1] { 20 } else { 30 };
    let mut cluster = placed(first_brokers, 2000, 50);
    cluster.brokers.extend((first_brokers..30).map(|id| (BrokerId::new(id), broker(id))));

    for (id, broker) in &mut cluster.brokers {
        if case == CASES[2] && id.raw() == 0 {
            broker.presence = Presence::Lost;
        } else if case == CASES[3] && id.raw() < 3 {
            broker.state = BrokerState::Retiring;
        }
    }
    cluster
}

fn broker(id: i32) -> Broker {
    let disk = Disk { total_bytes: DISK_BYTES, available_bytes: DISK_BYTES };
    Broker { rack: Some(format!("rack-{}", id % 5)), disk: Some(disk), ..Broker::default() }
}

/// New topics of three replicas, whose partitions have between 1 MiB and 2 GiB.
fn placed(brokers: i32, topics: i32, partitions: i32) -> Cluster {
    let brokers = (0..brokers).map(|id| (BrokerId::new(id), broker(id))).collect();
    let mut cluster = Cluster { brokers, ..Cluster::default() };
    let mut loads = BTreeMap::new();
    let mut random = StdRng::seed_from_u64(1);

    for number in 0..topics {
        let least_bytes = 1_u64 << random.random_range(20..=30);
        let lists = place(&cluster.brokers, &mut loads, &[], partitions, 3).expect("enough brokers");
        let partitions = lists.into_iter().map(|(id, replicas)| Partition {
            id,
            replicas: Replicas::from(replicas.as_slice()),
            isr: Replicas::from(replicas.as_slice()),
            leader: Some(replicas[0]),
            bytes: Some(random.random_range(least_bytes..2 * least_bytes)),
            ..Partition::default()
        });
        let name = TopicName::new(format!("topic-{number}"));
        cluster.topics.push(Topic { min_in_sync: 2, ..Topic::new(name, partitions.collect()) });
    }
    cluster
}
