//! A running agent is frozen, as in a paused container, while its logs rotate and old files are deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_harness::{eventually, loggos_ok};
use rand::RngExt;
use rustix::process::Signal;

use super::archives::write_foreign;
use super::host::{LOST_FILE, SKIPPED_FILE, input};
use super::logs::{Log, Rotation};
use super::sites::Sites;
use crate::support::random::seeded;
use crate::support::scratch::Scratch;

/// The agent takes a delay of a second beyond its `poll-ms` for a stall.
const STALL: Duration = Duration::from_millis(1_500);

/// Returns the violations. Only lines of the logs may arrive, masked and once. A log that lacks lines must be
/// reported, and one that lacks none only if the file that the agent was reading has gone.
pub fn check(sites: &Sites) -> Vec<String> {
    let dir = Scratch::new();
    let bootstrap = sites.target_bootstrap();
    dir.ok(&format!("topic create stall --partitions 1 --bootstrap {bootstrap}"));
    let settings = "topic = 'stall'\nstate-dir = 'state'\nhttp-listen = '127.0.0.1:0'\npoll-ms = 100\n";
    dir.write("agent.toml", [settings, &input("log/*.log"), &input("containers/*.log")].concat());

    let rotations = Rotation::ALL.into_iter().filter(|rotation| *rotation != Rotation::WrongMode);
    let mut logs = Vec::from_iter(rotations.map(|rotation| Log::create(&dir.path(""), "stall", rotation)));
    let consume = ["consume", "stall", "--from", "beginning", "--stop-at-end", "--bootstrap", &bootstrap];
    let await_last_lines = |logs: &[Log]| {
        eventually("the last line of each log arrives", || {
            let shipped = loggos_ok(&consume);
            logs.iter().filter_map(|log| log.lines.last()).all(|line| shipped.contains(line))
        });
    };

    logs.iter_mut().for_each(|log| log.write(20, 300));
    let mut agent = dir.start(&format!("agent --config agent.toml --bootstrap {bootstrap}"));
    await_last_lines(&logs);

    agent.signal(Signal::STOP);
    std::thread::sleep(STALL);
    let mut random = seeded("stall");
    for log in &mut logs {
        let ticks = random.random_range(10..70);
        for tick in 1..=ticks {
            log.rotate_if_due(tick);
            log.delete_old(tick, tick);
            log.write(3, 300);

            // The times of files must show their order, and are only as fine as the kernel's tick.
            std::thread::sleep(Duration::from_millis(1));
        }
        log.settle_all(ticks);
    }
    write_foreign(&dir.path(""), 0);
    agent.signal(Signal::CONT);

    await_last_lines(&logs);
    agent.signal(Signal::TERM);
    assert_eq!(agent.wait(), Some(0));
    judge(&logs, &loggos_ok(&consume), &agent.log())
}

fn judge(logs: &[Log], shipped: &str, agent_log: &str) -> Vec<String> {
    let mut violations = Vec::new();
    let mut unshipped = BTreeSet::from_iter(logs.iter().flat_map(|log| &log.lines).map(String::as_str));
    let surplus = Vec::from_iter(shipped.lines().filter(|line| !unshipped.remove(line)));
    if let [first, ..] = surplus[..] {
        violations
            .push(format!("after a stall, {} lines are repeated or no log's: {first:.80}", surplus.len()));
    }

    let reports = agent_log.lines().filter(|line| line.contains(LOST_FILE) || line.contains(SKIPPED_FILE));
    for log in logs {
        let is_reported = reports.clone().any(|line| line.contains(log.rotation.path()));
        let lacks_lines = log.lines.iter().any(|line| unshipped.contains(line.as_str()));
        let may_seem_lost = log.generations[0].deleted.is_some();
        if lacks_lines && !is_reported {
            violations.push(format!("a stall loses lines of {:?} in silence: {agent_log}", log.rotation));
        } else if is_reported && !lacks_lines && !may_seem_lost {
            violations.push(format!("a stall has lost nothing of {:?}: {agent_log}", log.rotation));
        }
    }

    if reports.clone().any(|line| logs.iter().all(|log| !line.contains(log.rotation.path()))) {
        violations.push(format!("after a stall, a file of no log is reported lost: {agent_log}"));
    }
    violations
}
