//! A server that is not root starts after a kill, on a disk that a file of root's has filled.

mod as_root {
    use std::fs;
    use std::io::Write;

    use loggos_harness::brokers::{Brokers, batch_of};
    use loggos_harness::wire::{Client, name};
    use loggos_harness::{Addresses, Server, eventually, have};
    use loggos_protocol::kafka::ErrorCode;
    use loggos_protocol::kafka::messages::DeleteTopicsRequest;
    use tempfile::TempDir;

    use crate::replication::log_dirs::request_move;
    use crate::support::disk_image::Image;
    use crate::support::produce_load::{Plan, ProduceLoad, check};

    /// Runs the server without root's blocks. The harness removes `addresses.json` before each start, which
    /// no operator does, so its block is kept under another name meanwhile.
    const WRAPPER: &str = "mv \"$0.kept\" \"$0\" 2>/dev/null; exec setpriv --reuid=65534 --regid=65534 \
                           --clear-groups --inh-caps=+dac_override --ambient-caps=+dac_override \"$@\"";

    #[test]
    fn a_killed_server_starts_on_a_full_disk_and_takes_a_deletion_and_a_move() {
        if !have("setpriv") {
            return;
        }
        let Some(image) = Image::new(2048) else { return };
        let data = image.path().join("data");
        let addresses = data.join("addresses.json");
        let wrapper = ["sh", "-c", WRAPPER, &addresses.display().to_string()].map(str::to_owned).to_vec();
        let mut server = Server::at(&data, Addresses::free(), wrapper, &["--set", "loggos.balance.mode=off"]);
        server.restart();

        let brokers = Brokers::new(&server.bootstrap());
        for topic in ["deleted", "moved"] {
            brokers.create(topic, 1, 1, &[]);
            brokers.produce(topic, 0, &batch_of(["record"]));
        }
        brokers.create("busy", 20, 1, &[]);
        let bootstrap = server.bootstrap();
        let plan = Plan {
            bootstrap,
            topic: "busy".to_owned(),
            partitions: 20,
            idempotent: true,
            record_bytes: 1000,
        };
        let load = ProduceLoad::start(plan.clone());
        load.wait_for(500);
        server.kill();
        let acknowledged = load.snapshot();

        let kept = data.join("addresses.json.kept");
        fs::rename(&addresses, &kept).expect("renamed");
        fs::File::options()
            .write(true)
            .open(&kept)
            .and_then(|mut file| file.write_all(b"?"))
            .expect("outdated");
        image.fill();

        let added = TempDir::with_prefix("loggos-added-").expect("a temporary directory");
        let second = added.path().join("logs");
        let log_dirs = format!("{},{}", data.join("broker").display(), second.display());
        server.restart_with(&["--set", "loggos.balance.mode=off", "--log-dirs", &log_dirs]);
        check(&plan, &acknowledged);

        let deletion =
            DeleteTopicsRequest::default().with_topic_names(vec![name("deleted")]).with_timeout_ms(9000);
        assert_eq!(Client::connect(&server).call(5, &deletion).responses[0].error_code, 0);
        eventually("the topic's directory is gone", || !data.join("broker/deleted-0").exists());

        assert_eq!(request_move(&server, "moved", &second), ErrorCode::NONE);
        eventually("the replica has moved", || !data.join("broker/moved-0").exists());
        assert_eq!(brokers.produce("moved", 0, &batch_of(["record"])), 1);

        image.free();
        load.wait_for(100);
        check(&plan, &load.end());
    }
}
