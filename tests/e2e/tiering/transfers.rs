//! Transfers between accounts: pipelines turn each order into a debit and a credit, and commit its offset
//! with them.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::{
    Admin, AnyError, Cluster, GroupConfig, Message, OffsetReset, Output, Pipeline, Received, Subscription,
    TransactionalConfig, TransactionalConsumer, TransactionalProducer,
};
use loggos_harness::until;
use rand::RngExt;
use tokio::runtime::{Builder, Runtime};

use super::fixture::{EVICTING, Tiered};
use crate::support::random::seeded;
use crate::support::scratch::Scratch;

const GROUP: &str = "bank";

pub fn create_topics(cluster: &Tiered) {
    cluster.cli("topic create orders --partitions 2");
    cluster.cli(&format!("topic create accounts --partitions 4 {EVICTING}"));
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

pub fn add_orders(cluster: &Tiered) {
    let orders: String = (0..4000).map(|number| format!("{number}:order\n")).collect();
    Scratch::new().produce(&format!("orders -K : -b {}", cluster.bootstrap()), orders);
}

/// Adds orders, and works on them until the result is dropped: in both protocol versions, beside aborts.
pub fn start(cluster: &Tiered) -> Runtime {
    let (runtime, bootstrap) = (runtime(), cluster.bootstrap());
    add_orders(cluster);
    for role in ["v1", "v2", "aborter"] {
        let mut config = TransactionalConfig::new(&bootstrap, role);
        config.epoch_per_transaction = role == "v2";
        // Each snapshot must have all three ids, however late a worker starts.
        until("the id exists", || runtime.block_on(TransactionalProducer::init(config.clone())).ok());
        let group = GroupConfig { reset: OffsetReset::Earliest, ..GroupConfig::new(&bootstrap, GROUP) };
        runtime.spawn(async move {
            while let Err(error) = work(config.clone(), (role != "aborter").then(|| group.clone())).await {
                eprintln!("{role}: {error}");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }
    runtime
}

async fn work(config: TransactionalConfig, group: Option<GroupConfig>) -> Result<(), AnyError> {
    let mut producer = TransactionalProducer::init(config).await?;
    let Some(group) = group else {
        let mut random = seeded("keys");
        loop {
            let aborted = Message::of("aborted").with_key(random.random::<u8>().to_string());
            producer.send("accounts", aborted).await?;
            tokio::time::sleep(Duration::from_millis(50)).await;
            producer.abort().await?;
        }
    };
    let (consumer, orders) = (TransactionalConsumer::new(group), Subscription::topics(["orders"]));
    let mut pipeline = Pipeline::start(consumer, orders, producer).await?;
    pipeline.max_records = 2;
    let transfer = |order: Received| async move {
        Ok::<_, AnyError>(["credit", "debit"].map(|side| {
            let entry = format!("{} {} {side}", order.partition.partition, order.record.offset);
            Output::new("accounts", Message::of(entry.clone()).with_key(entry))
        }))
    };
    loop {
        pipeline.process(transfer).await?;
    }
}

/// The group's offsets by partition.
fn offsets(cluster: &Tiered) -> BTreeMap<i32, i64> {
    let fetch = || {
        runtime().block_on(async {
            let config = GroupConfig::new(&cluster.bootstrap(), GROUP).fetch.cluster;
            Admin::new(Cluster::new(config)).group_offsets(&GROUP.into()).await
        })
    };
    let offsets = until("the group has a coordinator", || fetch().ok());
    offsets.into_iter().map(|(id, offset)| (id.partition.raw(), offset.raw())).collect()
}

/// Waits until more than `count` orders are committed, and returns their number.
pub fn wait_for(cluster: &Tiered, count: i64) -> i64 {
    let mut committed = 0;
    // The deadline is for each step, since the rate depends on the machine.
    while committed <= count {
        committed = until("transfers are committed", || {
            std::thread::sleep(Duration::from_millis(100));
            Some(offsets(cluster).values().sum::<i64>()).filter(|now| *now > committed)
        });
    }
    committed
}

/// Checks that exactly the orders before the group's offsets have both of their entries. Returns their
/// number.
pub fn assert_balanced(cluster: &Tiered) -> i64 {
    let offsets = offsets(cluster);
    let orders = offsets.iter().flat_map(|(partition, end)| (0..*end).map(move |offset| (partition, offset)));
    let mut expected: Vec<_> = orders
        .flat_map(|(partition, offset)| {
            ["credit", "debit"].map(|side| format!("{partition} {offset} {side}"))
        })
        .collect();
    let entries = cluster.cli("consume accounts --from beginning --stop-at-end --read-committed");
    let mut entries: Vec<_> = entries.lines().collect();
    entries.sort_unstable();
    expected.sort_unstable();
    let difference = entries.iter().zip(&expected).find(|(found, expected)| **found != expected.as_str());
    assert_eq!((entries.len(), difference), (expected.len(), None), "at offsets {offsets:?}");
    offsets.values().sum()
}
