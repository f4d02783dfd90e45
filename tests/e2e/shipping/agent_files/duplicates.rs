//! The headers that identify a line, and the guide's query that removes duplicates by them.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use loggos_harness::{binary, loggos_ok, root};

use super::{Site, header};
use crate::support::load::{has_module, python};

/// Ships five files with the same two lines at one path. A kill repeats all of them, after they have been
/// renamed, copied and truncated, and compressed.
fn ship_twice() -> Site {
    let mut site = Site::new("a.log");
    site.sh("seq 2 >a.log").start().gets("a.log", 1..=2);
    site.sh("mv a.log a.log.9; seq 2 >a.log").gets("a.log", 1..=2);
    site.sh("mv a.log a.log.8; seq 2 >a.log").gets("a.log", 1..=2);
    site.sh("cp a.log a.log.7; : >a.log").until("files_truncated", 1).sh("seq 2 >a.log").gets("a.log", 1..=2);
    site.agent.kill();

    // Only the first cursor stays, as if no acknowledgement had reached the agent before the kill.
    site.sh(r"cd ../state; awk '!/.archive.:/ && !(/.cursor.:/ && seen++)' files.checkpoints >new; mv new files.checkpoints");
    site.sh("gzip a.log.8; mv a.log a.log.6; seq 2 >a.log").once();
    site.gets("a.log", [1, 2].repeat(5));
    site
}

#[test]
fn equal_lines_of_different_files_differ_and_repeated_ones_do_not() {
    let site = ship_twice();
    let records = site.records(&site.topic);
    let identities = Vec::from_iter(
        records
            .iter()
            .map(|record| ["file-id", "offset"].map(|name| header(record, name).expect("a header"))),
    );
    assert_eq!(identities[..8], identities[8..16]);
    assert_eq!(BTreeSet::from_iter(&identities).len(), 10);
}

mod with_peers {
    use super::*;

    #[test]
    fn the_query_of_the_guide_merges_only_repeated_lines_and_their_fronts() {
        if !has_module("duckdb") {
            return;
        }
        let mut site = ship_twice();

        // Another host has the same file. Stdin's lines have equal headers in each run, but no identity.
        site.sh("mv ../state ../first-state; sed -i s/here/there/ ../agent.toml").once();
        site.sh("echo piped >../input");
        for _ in 0..2 {
            let input = fs::File::open(site.dir.path().join("input")).expect("readable");
            let mut command = site.agent.command();
            let output = command.args(["--once", "--stdin", "--topic", &site.topic]).stdin(input).output();
            assert!(output.expect("the agent starts").status.success());
        }

        // Of the records with one identity, only the front of another is a duplicate.
        site.sh(r"printf 'whole\nwh\nother\n' >../input");
        let input = fs::File::open(site.dir.path().join("input")).expect("readable");
        let produced = Command::new(binary())
            .args(["produce", &site.topic, "--bootstrap", &site.server.bootstrap()])
            .args(["-H", "host=far", "-H", "file-id=0", "-H", "offset=0"])
            .stdin(input)
            .status();
        assert!(produced.expect("it runs").success());

        let lake = site.dir.path().join("lake");
        let to = lake.to_str().expect("UTF-8");
        loggos_ok(&["load", &site.topic, "--to", to, "--bootstrap", &site.server.bootstrap()]);
        fs::rename(lake.join(&site.topic), lake.join("logs")).expect("our directory");

        let guide = fs::read_to_string(root().join("docs/guides/agent.md")).expect("the guide");
        let query =
            guide.split("```sql\n").nth(1).and_then(|rest| rest.split("```").next()).expect("a query");
        let script = "import duckdb, sys\n\
                      for (value,) in duckdb.sql(sys.argv[1]).select('value').order('value').fetchall(): print(value)";
        let output = Command::new(python())
            .args(["-c", script, query])
            .current_dir(site.dir.path())
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let expected = "1\n".repeat(6) + &"2\n".repeat(6) + "other\npiped\npiped\nwhole\n";
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}
