//! Single runs, after which a script goes on if they exit with 0. Each check returns its violations.

use loggos_harness::{eventually, loggos_ok};
use rand::RngExt;
use rustix::process::Signal;

use super::host::input;
use super::logs::{Log, Rotation};
use super::sites::Sites;
use crate::support::random::seeded;
use crate::support::scratch::Scratch;

/// The partitions of the topic `quiet`, by what they hold at the first run.
const TRIMMED: usize = 0;
const EMPTY: usize = 1;
const ADDED: usize = 2;

/// `agent --once` runs from cron. Between its runs the logs rotate several times, and a cleanup deletes the
/// files that the last run has found rotated. Each line must arrive once, and no run may warn.
pub fn check_cron(sites: &Sites) -> Vec<String> {
    let dir = Scratch::new();
    let bootstrap = sites.target_bootstrap();
    dir.ok(&format!("topic create cron --partitions 1 --bootstrap {bootstrap}"));
    let settings = "topic = 'cron'\nstate-dir = 'state'\nhttp-listen = '127.0.0.1:0'\n";
    dir.write("agent.toml", [settings, &input("log/*.log")].concat());
    let rotations = [Rotation::Create, Rotation::CopyTruncate, Rotation::Numbered, Rotation::Logback];
    let mut logs = rotations.map(|rotation| Log::create(&dir.path(""), "cron", rotation));

    let mut random = seeded("cron");
    let mut violations = Vec::new();
    let mut last_run = 0;
    for run in 0..4 {
        // The first run comes before any rotation, since it reads no older archive.
        let now = last_run + if run == 0 { 3 } else { random.random_range(15..40) };
        for log in &mut logs {
            for tick in last_run + 1..=now {
                log.rotate_if_due(tick);
                log.delete_old(last_run, tick);
                log.write(3, 300);
            }
            log.settle_all(now);
        }
        last_run = now;

        let mut agent = dir.start(&format!("agent --once --config agent.toml --bootstrap {bootstrap}"));
        let code = agent.wait();
        if code != Some(0) || agent.log().contains("WARN") {
            violations.push(format!("run {run} from cron ends with {code:?}: {}", agent.log()));
        }
    }

    let shipped =
        loggos_ok(&["consume", "cron", "--from", "beginning", "--stop-at-end", "--bootstrap", &bootstrap]);
    let mut shipped = Vec::from_iter(shipped.lines());
    let mut written = Vec::from_iter(logs.iter().flat_map(|log| &log.lines).map(String::as_str));
    shipped.sort_unstable();
    written.sort_unstable();
    if shipped != written {
        violations.push(format!("cron has shipped {} lines for {}", shipped.len(), written.len()));
    }
    violations
}

/// Retention overtakes a mirror and a load in partitions that were empty or didn't exist at their first runs.
pub fn check_gaps(sites: &Sites) -> Vec<String> {
    let dir = Scratch::new();
    let source = sites.bootstrap();
    let quiet = format!("quiet --bootstrap {source}");
    let commands = [
        format!("mirror --from {source} --to {} --topics quiet --once", sites.target_bootstrap()),
        format!("load {quiet} --to lake"),
    ];

    let mut random = seeded("gaps");
    let mut write_and_delete = |partition: usize| {
        let written = random.random_range(1..20);
        let deleted = random.random_range(1..=written);
        dir.produce(&format!("{quiet} --partition {partition}"), "line\n".repeat(written));

        // The partition's leader may be changing.
        let delete = format!("topic delete-records {quiet} -p {partition} --before {deleted} --execute");
        eventually("the records are deleted", || dir.start(&delete).wait() == Some(0));
    };

    let mut violations = Vec::new();
    let mut expect_gaps = |when: &str, expected: &[usize]| {
        for command in &commands {
            let mut run = dir.start(command);
            let code = run.wait();
            let log = run.log();
            let has_gap = |partition: &usize| {
                log.lines()
                    .any(|line| line.contains("deleted") && line.contains(&format!("quiet-{partition}")))
            };

            let reported = Vec::from_iter([TRIMMED, EMPTY, ADDED].into_iter().filter(has_gap));
            if reported != expected || code != Some(i32::from(!expected.is_empty())) {
                violations
                    .push(format!("{when}, `{command}` ends with {code:?} and gaps in {reported:?}: {log}"));
            }
        }
    };

    dir.ok(&format!("topic create {quiet} --partitions 2"));
    write_and_delete(TRIMMED);
    expect_gaps("at first", &[]);

    dir.ok(&format!("topic alter {quiet} --partitions 3"));
    write_and_delete(EMPTY);
    write_and_delete(ADDED);
    expect_gaps("after the deletions", &[EMPTY, ADDED]);
    expect_gaps("after the report", &[]);
    violations
}

/// SIGTERM reaches `agent --once` while its rate limit holds back most lines.
pub fn check_interrupted_agent(sites: &Sites) -> Option<String> {
    let dir = Scratch::new();
    dir.write("old.log", "line\n".repeat(seeded("backlog").random_range(1_000..100_000)));
    dir.write(
        "agent.toml",
        "topic = 'backlog'\nstate-dir = 'state'\nhttp-listen = '127.0.0.1:0'\nrate-limit = 1",
    );

    let mut agent =
        dir.start(&format!("agent --once --config agent.toml --bootstrap {} old.log", sites.bootstrap()));
    eventually("the agent is up", || dir.path("state/addresses.json").exists());
    agent.signal(Signal::TERM);

    let code = agent.wait();
    (code != Some(1)).then(|| format!("an interrupted `agent --once` ends with {code:?}"))
}

/// SIGTERM reaches a load of `total` records, of which it has most likely loaded only a part.
pub fn check_interrupted_load(sites: &Sites, total: usize) -> Option<String> {
    let dir = Scratch::new();
    let options = "--to lake --format raw --parallel 1 --max-records 100";
    let mut load = dir.start(&format!("load logs {options} --bootstrap {}", sites.target_bootstrap()));
    eventually("the load has begun", || dir.path("lake/logs").exists());
    load.signal(Signal::TERM);

    let code = load.wait();
    let is_complete = load.log().contains(&format!(" {total} records in "));
    (code != Some(1) && !is_complete)
        .then(|| format!("an interrupted load ends with {code:?}: {}", load.log()))
}
