//! A full disk: produce gets a storage error, reads, starts and deletions go on, and writing resumes when
//! space returns. `LOGGOS_FULL_DISK_SEEDS=n` fills disks in more ways.

use std::time::Instant;

use loggos_harness::combined::form;
use loggos_harness::{DEADLINE, Server, eventually, is_root, loggos_ok};
use loggos_seeds::Seeds;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::support::disk_image::Image;
use crate::support::librdkafka;
use crate::support::produce_load::{Plan, ProduceLoad, check, read_numbers};

/// Enough for a small journal ring and a few segments.
const IMAGE_MIB: u64 = 160;

#[test]
fn a_full_disk_rejects_produce_and_loses_nothing() {
    if !is_root() {
        return;
    }
    let Some(image) = Image::new(IMAGE_MIB) else { return };
    let server = Server::start_in(&image.path().join("data"), &["--set", "loggos.journal.bytes=33554432"]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "full", "--bootstrap", &bootstrap]);
    let producer: FutureProducer = librdkafka::client(&bootstrap, "retries=0 message.timeout.ms=20000");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut sent = Vec::new();
    let mut number = 0_u64;
    let mut send = |sent: &mut Vec<u64>| {
        number += 1;
        let mut payload = number.to_string().into_bytes();
        payload.resize(8_000, b' ');
        let record = FutureRecord::<(), _>::to("full").partition(0).payload(&payload);
        let delivered = runtime.block_on(producer.send(record, DEADLINE)).is_ok();
        if delivered {
            sent.push(number);
        }
        delivered
    };
    assert!(send(&mut sent));
    image.fill();
    let mut rejected = 0;
    for _ in 0..2_000 {
        if !send(&mut sent) {
            rejected += 1;
            if rejected == 3 {
                break;
            }
        }
    }
    assert!(rejected > 0, "a full disk must show");
    assert_eq!(read_numbers(&bootstrap, "full", 0), sent, "what was acknowledged is readable on a full disk");
    image.free();
    eventually("appends resume", || send(&mut sent));
    let read = read_numbers(&bootstrap, "full", 0);
    assert_eq!(read, sent, "acknowledged records, once and in order");
}

/// What happens to the servers between the disk's filling and its relief.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    Kill,
    /// One of three is down while the topic is deleted. A lone server is stopped and started before.
    Absence,
    None,
}

fn is_full(server: &Server) -> bool {
    server.log().contains("the disk is full; this broker")
}

fn start_again(servers: &mut [Server]) {
    let logs: Vec<_> = servers.iter_mut().map(Server::spawn).collect();
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
}

/// Any twelve consecutive seeds give every combination of the cluster's size, the cause and the interruption.
fn fill_and_delete(seed: u64) {
    const TOPIC_BYTES: u64 = 40 << 20;
    const RECORD_BYTES: usize = 15_000;
    let count = [1, 3][seed as usize % 2];
    let is_foreign = seed % 4 < 2;
    let interruption = [Interruption::Kill, Interruption::Absence, Interruption::None][seed as usize % 3];
    let mut rng = SmallRng::seed_from_u64(seed);

    let Some(images) = (0..count).map(|_| Image::new(320)).collect::<Option<Vec<_>>>() else { return };
    let dirs: Vec<_> = images.iter().map(|image| image.path().join("data")).collect();
    let settings = ["--set", "auto.create.topics.enable=false", "--set", "loggos.disk.timeout.ms=4000"];
    let mut servers =
        if count == 1 { vec![Server::start_in(&dirs[0], &settings)] } else { form(&dirs, &settings) };
    let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
    let create = |topic: &str, partitions: i32, record_bytes| {
        loggos_ok(&[
            "topic",
            "create",
            topic,
            "--partitions",
            &partitions.to_string(),
            "--bootstrap",
            &bootstrap,
        ]);
        Plan {
            bootstrap: bootstrap.clone(),
            topic: topic.to_owned(),
            partitions,
            idempotent: true,
            record_bytes,
        }
    };
    let kept = create("kept", 2, 10);
    let large = create("large", rng.random_range(1..60), RECORD_BYTES);

    let load = ProduceLoad::start(kept.clone());
    load.wait_for(1);
    let flood = ProduceLoad::start(large);
    flood.wait_for(TOPIC_BYTES as usize / RECORD_BYTES + rng.random_range(0..500));
    if is_foreign {
        images.iter().for_each(Image::fill);
    }
    // The second full disk of three ends the writes.
    eventually("the disks are full", || servers.iter().filter(|server| is_full(server)).count() > count / 2);
    flood.abandon();

    let is_one_absent = interruption == Interruption::Absence && count > 1;
    match interruption {
        Interruption::Kill => servers.iter_mut().for_each(Server::kill),
        Interruption::Absence => assert_eq!(servers[0].stop(), Some(0)),
        Interruption::None => {}
    }
    if is_foreign {
        images.iter().for_each(Image::fill);
    }
    if interruption != Interruption::None && !is_one_absent {
        start_again(&mut servers);
    }
    if count == 1 {
        check(&kept, &load.snapshot());
    }

    let began = Instant::now();
    loggos_ok(&["topic", "delete", "large", "--bootstrap", &servers[count - 1].bootstrap()]);
    if is_one_absent {
        start_again(&mut servers[..1]);
    }
    for image in &images {
        eventually("the deletion frees the disk", || image.free_bytes() > 16 << 20);
    }
    let freed = began.elapsed();

    load.wait_for(3000);
    let resumed = began.elapsed();
    check(&kept, &load.end());
    eprintln!(
        "{count} servers, foreign file: {is_foreign}, {interruption:?}: free after {freed:.1?}, writes after {resumed:.1?}"
    );
}

#[test]
fn a_deletion_frees_full_disks_and_nothing_acknowledged_is_lost() {
    let seeds = Seeds::from_env("LOGGOS_FULL_DISK_SEED", "LOGGOS_FULL_DISK_SEEDS", 2);
    seeds.run(seeds.all(), fill_and_delete);
}
