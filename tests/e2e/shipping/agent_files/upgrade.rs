//! The state directory of the last release.

use std::fs;

use loggos_harness::{STEADY, Server, root};

use super::header;
use crate::support::scratch::{Scratch, records, values};

fn numbers(last: u32) -> String {
    (1..=last).map(|number| format!("{number}\n")).collect()
}

/// The agent of 0.5.0 wrote this state, following `*.log` with `from = "end"`. Of `a.log`, it delivered the
/// lines up to 2000, and spooled 2001 and 2002. From stdin, it delivered one line and spooled another.
#[test]
fn the_spool_and_checkpoints_of_a_release_repeat_and_skip_nothing() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    fs::create_dir_all(dir.path("state/spools/logs")).expect("writable");
    for name in ["positions.json", "files.checkpoints", "spools/logs/00000000000000000001.spool"] {
        let released = root().join("tests/e2e/shipping/agent_state_0.5.0").join(name);
        fs::copy(released, dir.path("state").join(name)).expect("a copy");
    }

    // Both files were written during the upgrade.
    dir.write("a.log", numbers(2_003));
    dir.write("b.log", "of a new file\n");
    dir.write("agent.toml", "state-dir = 'state'\n[[files]]\npaths = ['*.log']\nfrom = 'end'\n");
    dir.ok(&format!("topic create logs --partitions 1 --bootstrap {bootstrap}"));
    for _ in 0..2 {
        dir.ok(&format!(
            "agent --config agent.toml --once --http-listen 127.0.0.1:0 --bootstrap {bootstrap}"
        ));
    }

    let found = records(&bootstrap, "logs", 5);
    assert_eq!(values(&found), ["2001", "2002", "spooled from stdin", "2003", "of a new file"]);
    let has_id = Vec::from_iter(found.iter().map(|record| header(record, "file-id").is_some()));
    assert_eq!(has_id, [false, false, false, true, true]);
}
