//! Fetches from a file system that can't tell what is cached. tmpfs is one, and needs no root.

use loggos_harness::{STEADY, Server};
use tempfile::TempDir;

use crate::http_records::fixture::Site;

/// A record of each way to send: copied into its response, and by one or by several calls of `sendfile`.
const RECORD_BYTES: [usize; 3] = [100, 50_000, 900_000];
const PARTITIONS: usize = 6;

fn sorted(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    lines
}

#[test]
fn responses_of_small_and_large_slices_arrive_whole() {
    for flags in [&[][..], &["--secure"]] {
        let dir = TempDir::new_in("/dev/shm").expect("a directory");
        // A container may have only 64 MiB there.
        let small_files = ["--set", "loggos.journal=none"];
        let all_flags = [&STEADY[..], &small_files, flags].concat();
        let mut site = Site::of(Server::start_in(&dir.path().join("data"), &all_flags));
        site.run(&format!("topic create mixed --partitions {PARTITIONS}"));

        let mut written = String::new();
        for (partition, bytes) in (0..PARTITIONS).zip(RECORD_BYTES.into_iter().cycle()) {
            let line = |number| format!("{partition}-{number};").repeat(bytes / 4) + "\n";
            let lines: String = (0..4).map(line).collect();
            assert!(site.tool(&format!("produce mixed --partition {partition}"), &lines).status.success());
            written += &lines;
        }
        assert!(sorted(&site.run("consume mixed -e")) == sorted(&written), "some bytes may be unwritten");

        site.server.stop();
        site.server.restart();
        site = Site::of(site.server);
        assert!(sorted(&site.run("consume mixed -e")) == sorted(&written), "all bytes are in their files");
    }
}
