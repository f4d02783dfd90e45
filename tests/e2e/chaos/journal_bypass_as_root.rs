//! Real kills, power cuts and a full disk while appends change between the journal and the route that
//! bypasses it.

use std::time::Duration;

use loggos_harness::{Addresses, Server, http_get, loggos_ok};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use crate::support::disk_image::Image;
use crate::support::librdkafka;
use crate::support::produce_load::{Plan, ProduceLoad, check, read_numbers};

/// Well above the size from which a log bypasses the journal.
const LARGE_BYTES: usize = 4_300_000;
const IMAGE_MIB: u64 = 1024;
const DEADLINE: Duration = Duration::from_secs(60);

/// Small and large records in one partition, whose segments roll often.
struct MixedLoad {
    plan: Plan,
    small: ProduceLoad,
    /// Small records in another topic, for which the large ones are written out in steps.
    neighbour: ProduceLoad,
    large: BaseProducer,
}

impl MixedLoad {
    fn start(server: &Server) -> Self {
        let bootstrap = server.bootstrap();
        let configs = ["--config", "segment.bytes=10000000", "--config", "max.message.bytes=5000000"];
        loggos_ok(
            &[&["topic", "create", "cut", "--partitions", "1", "--bootstrap", &bootstrap], &configs[..]]
                .concat(),
        );
        let large = librdkafka::client(&bootstrap, "message.max.bytes=5000000");
        let plan =
            Plan { bootstrap, topic: "cut".to_owned(), partitions: 1, idempotent: false, record_bytes: 30 };

        loggos_ok(&["topic", "create", "neighbour", "--partitions", "1", "--bootstrap", &plan.bootstrap]);
        let neighbour = ProduceLoad::start(Plan { topic: "neighbour".to_owned(), ..plan.clone() });
        Self { small: ProduceLoad::start(plan.clone()), neighbour, plan, large }
    }

    /// It reads as a number that the small records never reach.
    fn send_large(&self) {
        let value = u64::MAX.to_string();
        let value = "0".repeat(LARGE_BYTES) + &value;
        assert!(self.large.send(BaseRecord::<(), _>::to("cut").payload(&value)).is_ok());
    }

    /// Returns how many large records were acknowledged until two had bypassed the journal.
    fn run_both_routes(&self, server: &Server) -> usize {
        let goal = flushed_bytes(server, "bypass") + 2 * LARGE_BYTES;
        let mut acknowledged = 0;
        while flushed_bytes(server, "bypass") < goal {
            assert!(acknowledged < 60, "nothing bypasses the journal");
            self.send_large();
            self.large.flush(DEADLINE).expect("acknowledged");
            self.small.wait_for(100);
            acknowledged += 1;
        }
        assert!(flushed_bytes(server, "journal") > 0);
        acknowledged
    }
}

/// Only a fast disk gets direct writes, and this load is too light to measure one. Needs a debug build.
fn start_with_fast_disk(image: &Image) -> Server {
    let wrapper = ["env", "LOGGOS_BYPASS_BYTES=524288"].map(str::to_owned).to_vec();
    let mut server = Server::at(&image.path().join("data"), Addresses::free(), wrapper, &[]);
    server.restart();
    server
}

fn flushed_bytes(server: &Server, route: &str) -> usize {
    let (_, text) = http_get(server.addresses().http, "/metrics");
    let series = format!("loggos_flushed_bytes_total{{route=\"{route}\"}} ");
    text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap_or(0)
}

fn large_records(server: &Server) -> usize {
    read_numbers(&server.bootstrap(), "cut", 0).iter().filter(|number| **number == u64::MAX).count()
}

/// Odd rounds have a reader, so that they sync the page cache instead of writing directly.
#[test]
fn a_power_cut_during_a_change_of_route_loses_nothing_acknowledged() {
    let kills = loggos_seeds::number("LOGGOS_KILLS");
    for round in 0..kills.map_or(2, |kills| kills / 10) {
        let Some(image) = Image::new(IMAGE_MIB) else { return };
        let mut server = start_with_fast_disk(&image);
        let load = MixedLoad::start(&server);
        load.small.wait_for(1);
        if round % 2 == 1 {
            large_records(&server);
        }
        let large = load.run_both_routes(&server);
        (0..3).for_each(|_| load.send_large());
        std::thread::sleep(Duration::from_millis(10 + 3 * round));
        server.kill();
        let Some(cut) = image.snapshot() else { return };
        let acknowledged = load.small.snapshot();
        load.small.abandon();
        load.neighbour.abandon();
        // The image itself shows the kill alone, with the page cache intact.
        for image in [cut, image] {
            let survivor = Server::start_in(&image.path().join("data"), &[]);
            check(&Plan { bootstrap: survivor.bootstrap(), ..load.plan.clone() }, &acknowledged);
            assert!((large..=large + 3).contains(&large_records(&survivor)), "round {round}");
        }
    }
}

#[test]
fn large_appends_resume_after_the_disk_was_full() {
    let Some(image) = Image::new(IMAGE_MIB) else { return };
    let server = Server::start_in(&image.path().join("data"), &[]);
    let load = MixedLoad::start(&server);
    let before = load.run_both_routes(&server);
    image.fill();
    // More than any segment has reserved.
    (0..8).for_each(|_| load.send_large());
    load.large.flush(Duration::from_secs(1)).expect_err("there is no space");
    image.free();
    let after = load.run_both_routes(&server);
    load.small.end();
    load.neighbour.end();
    assert_eq!(large_records(&server), before + 8 + after);
}
