//! Starts and stops servers as the manual says: with host names and default ports.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::kernel::Exit;
use crate::kernel::agenda::Host;
use crate::kernel::disk::SHARED_MOUNT;
use crate::kernel::network::name_of;
use crate::layout::{DATA_DIR, DEFAULT_LOG_DIR};
use crate::world::{LIVENESS_TIMEOUT, World};

/// The variables that a server gets from the test's environment.
const INHERITED: [&str; 2] = ["LOGGOS_LOG", "LOGGOS_PLANTED_BUG"];

/// Each start draws one value of each. None weakens a promise.
const CONFIGS: [(&str, &[&str]); 12] = [
    ("loggos.tier.snapshot.interval.ms", &["1000", "60000"]),
    ("num.replica.fetchers", &["1", "1", "2", "4"]),
    ("loggos.journal", &["direct", "direct", "direct", "none"]),
    ("loggos.checkpoint.interval.ms", &["300", "2000", "60000", "60000"]),
    ("log.index.interval.bytes", &["0", "4096", "100000"]),
    ("log.retention.check.interval.ms", &["300", "2000"]),
    ("log.cleaner.backoff.ms", &["300", "2000"]),
    ("log.cleaner.dedupe.buffer.size", &["1048576"]),
    ("queued.max.request.bytes", &["2097152", "-1"]),
    ("replica.lag.time.max.ms", &["1000", "3000"]),
    ("leader.imbalance.check.interval.seconds", &["1", "300"]),
    ("loggos.scrub.interval.ms", &["2000", "21600000"]),
];

/// Each log directory has a journal, so only a single one gets the large sizes, which are slow to simulate.
const JOURNAL_MEBIBYTES: [usize; 5] = [8, 8, 12, 32, 256];

fn storage_arguments(world: &World, host: Host, journal_dir: Option<&str>) -> String {
    let log_dirs = world.log_dirs(host);
    let sizes = if log_dirs.len() == 1 { &JOURNAL_MEBIBYTES[..] } else { &JOURNAL_MEBIBYTES[..3] };
    let mut arguments = format!(" --set loggos.journal.bytes={}", world.pick(sizes) << 20);

    if log_dirs != [DEFAULT_LOG_DIR] {
        arguments += &format!(" --log-dirs {}", log_dirs.join(","));
    }
    if let Some(journal_dir) = journal_dir {
        arguments += &format!(" --journal-dir {journal_dir}");
    }
    arguments
}

/// Starts a server, unless it is running.
pub fn start(world: &World, host: Host) {
    start_with_journal(world, host, world.plan.layout.journal_dir);
}

pub fn start_with_journal(world: &World, host: Host, journal_dir: Option<&str>) {
    if world.kernel().machines[host].is_running() {
        return;
    }

    let mut arguments = format!("serve --data-dir {DATA_DIR} --broker-id {host}");
    if world.plan.servers == 1 {
        arguments += " --listen 0.0.0.0:9092";
    } else {
        let names: Vec<String> = (0..world.plan.servers).map(name_of).collect();
        arguments += &format!(" --servers {}", names.join(","));
    }
    if world.plan.has_tier {
        arguments += &format!(" --tier {SHARED_MOUNT}/tier");
    }
    arguments += &storage_arguments(world, host, journal_dir);
    for (name, values) in CONFIGS {
        arguments += &format!(" --set {name}={}", world.pick(values));
    }
    world.note(format_args!("server-{host} starts: {arguments}"));

    let mut command = Command::new(loggos_harness::binary());
    command.arg0("loggos").args(arguments.split(' ')).env_clear();
    command.envs(std::env::vars().filter(|(name, _)| INHERITED.contains(&name.as_str())));
    command.envs(world.plan.planted_bug.map(|bug| ("LOGGOS_PLANTED_BUG", bug)));
    if world.one_in(4) {
        // No simulated load is heavy enough for a disk to be measured as fast, which direct writes need.
        let bypass_bytes: usize = world.pick(&[8 << 10, 64 << 10]);
        world.note(format_args!("server-{host} has fast disks, and bypasses from {bypass_bytes} bytes"));
        command.env("LOGGOS_BYPASS_BYTES", bypass_bytes.to_string());
    }
    // Hides the processor's own random numbers, RDRAND and RDSEED, from the cryptographic library.
    command.env("OPENSSL_ia32cap", "~0x4000000000000000:~0x40000");
    world.kernel().start(host, command);
}

/// Stops a server cleanly.
pub async fn stop(world: &World, host: Host) {
    world.kernel().terminate(host);
    let stopped = world.until(|| !world.kernel().machines[host].is_running());
    world.require("a clean stop", LIVENESS_TIMEOUT, stopped).await;

    let exit = world.kernel().machines[host].exit.take();
    assert!(world.plan.is_storm || exit == Some(Exit::Code(0)), "server-{host} has stopped with {exit:?}");
}

pub fn has_given_up(world: &World, host: Host) -> bool {
    matches!(world.kernel().machines[host].exit, Some(Exit::Code(1..)))
}

/// Restarts a server that has given up, as systemd does. Only a start during another fault may do so.
pub async fn supervise(world: &World, host: Host) {
    // The fault that unmounts the journal's volume checks the exit itself.
    let has_journal = || world.plan.layout.journal_dir.is_none_or(|path| world.disk(host, path).is_mounted);
    loop {
        world.until(|| has_given_up(world, host) && has_journal()).await;
        assert!(world.plan.is_storm, "server-{host} has exited by itself");
        world.reach("a server gave up");

        world.pause(500..1000).await;
        start(world, host);
    }
}
