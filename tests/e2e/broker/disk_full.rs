//! A full disk: produce gets a storage error, reads go on, and writing resumes when space returns.

use loggos_harness::{DEADLINE, Server, eventually, is_root, loggos_ok};
use rdkafka::producer::{FutureProducer, FutureRecord};

use crate::support::disk_image::Image;
use crate::support::librdkafka;
use crate::support::produce_load::read_numbers;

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
