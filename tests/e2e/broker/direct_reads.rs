//! The first consumer of a backlog that has left the page cache.

use std::fs::File;
use std::os::unix::fs::FileExt;

use loggos_harness::{STEADY, Server};
use rustix::fs::{Advice, fadvise};
use tempfile::TempDir;

use crate::http_records::fixture::Site;

const LINES: usize = 1600;
const LINE_BYTES: usize = 10_000;

fn direct_bytes(site: &Site) -> usize {
    let metrics = site.http.get("/metrics");
    let value = |line: &str| line.strip_prefix("loggos_broker_direct_read_bytes_total ")?.parse().ok();
    metrics.as_str().expect("text").lines().find_map(value).unwrap_or(0)
}

#[test]
fn it_reads_around_the_page_cache_and_gets_no_corrupt_batch() {
    let lines: String = (0..LINES).map(|number| format!("{number:0LINE_BYTES$}\n")).collect();
    for (flags, batch_bytes) in [(&[][..], 16_384), (&["--secure"], 300_000)] {
        // The system's temporary directory may be in memory.
        let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let mut site = Site::of(Server::start_in(&dir.path().join("data"), &[&STEADY, flags].concat()));
        let segments = ["intact", "corrupt"].map(|topic| {
            assert!(
                site.tool(&format!("produce {topic} --batch-bytes {batch_bytes}"), &lines).status.success()
            );
            let path = site.server.data_dir().join(format!("broker/{topic}-0/{:020}.log", 0));
            File::options().write(true).open(path).expect("a segment")
        });
        site.server.stop();
        segments[1].write_all_at(b"corrupt", (lines.len() / 2 + LINE_BYTES / 2) as u64).expect("written");
        site.server.restart();
        site = Site::of(site.server);
        if !flags.is_empty() {
            site.http = site.user("admin", "--admin");
        }
        for segment in &segments {
            segment.sync_all().expect("synced");
            fadvise(segment, 0, None, Advice::DontNeed).expect("evicted");
        }

        assert!(site.run("consume intact -e") == lines);
        let first = direct_bytes(&site);
        assert!(first > 0, "nothing was read directly");
        assert!(site.run("consume intact -e") == lines);
        assert_eq!(direct_bytes(&site), first, "the second consumer fills the page cache");

        // A client that found the corruption itself would not make the broker log it.
        let output = site.tool("consume corrupt -e", "");
        assert!(!output.status.success() && lines.as_bytes().starts_with(&output.stdout));
        assert!(direct_bytes(&site) > first);
        site.server.logs(&["corrupt-0", "position"]);
    }
}
