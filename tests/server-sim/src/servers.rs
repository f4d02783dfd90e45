//! Starts and stops servers as the manual says: with host names, default ports and no ids.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use crate::cluster::Version;
use crate::differences::{Oddity, SMALL_DISK};
use crate::kernel::agenda::Host;
use crate::kernel::disk::{SHARED_MOUNT, Size};
use crate::kernel::mounts::Mounts;
use crate::kernel::network::name_of;
use crate::kernel::{Exit, Kernel};
use crate::layout::{DATA_DIR, DEFAULT_LOG_DIR};
use crate::oracle::Conditions;
use crate::plan::Load;
use crate::world::{LIVENESS_TIMEOUT, World};

pub const HTTP_PORT: u16 = 9644;

/// The variables that a server gets from the test's environment.
const INHERITED: [&str; 2] = ["LOGGOS_LOG", "LOGGOS_PLANTED_BUG"];

/// The session timeout of a group's members.
pub const SESSION_MS: &str = "2000";

/// Each start draws one value of each. None weakens a promise.
const CONFIGS: [(&str, &[&str]); 22] = [
    ("loggos.balance.delay.ms", &["300", "2000"]),
    ("loggos.balance.broker.timeout.ms", &["1000", "6000"]),
    ("group.min.session.timeout.ms", &[SESSION_MS]),
    ("group.initial.rebalance.delay.ms", &["0", "300"]),
    ("group.consumer.min.session.timeout.ms", &[SESSION_MS]),
    ("group.consumer.session.timeout.ms", &[SESSION_MS]),
    ("group.consumer.min.heartbeat.interval.ms", &["200"]),
    ("group.consumer.heartbeat.interval.ms", &["200"]),
    ("group.consumer.assignment.interval.ms", &["0", "1000"]),
    ("group.share.min.record.lock.duration.ms", &["1000"]),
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
/// A seed with a mishap or with default timeouts never does.
const JOURNAL_MEBIBYTES: [usize; 5] = [8, 8, 12, 32, 256];

fn storage_arguments(world: &World, host: Host, journal_dir: Option<&str>) -> String {
    let log_dirs = world.log_dirs(host);
    let may_be_large =
        log_dirs.len() == 1 && world.plan.mishap.is_none() && !world.plan.has_default_timeouts();
    let sizes = match world.cluster().servers[host].oddity {
        Some(Oddity::SmallDisk) => &JOURNAL_MEBIBYTES[..1],
        _ if may_be_large => &JOURNAL_MEBIBYTES[..],
        _ => &JOURNAL_MEBIBYTES[..3],
    };
    let mut arguments = format!(" --set loggos.journal.bytes={}", world.pick(sizes) << 20);

    arguments += &log_dirs_argument(world, host);
    if let Some(journal_dir) = journal_dir {
        arguments += &format!(" --journal-dir {journal_dir}");
    }
    arguments
}

/// It is empty, or begins with a space.
pub fn log_dirs_argument(world: &World, host: Host) -> String {
    let log_dirs = world.log_dirs(host);
    if log_dirs == [DEFAULT_LOG_DIR] {
        return String::new();
    }
    format!(" --log-dirs {}", log_dirs.join(","))
}

/// The flags in which the servers differ.
fn differing_arguments(world: &World, host: Host) -> String {
    let differences = &world.plan.differences;
    let oddity = world.cluster().servers[host].oddity;
    let mut arguments = String::new();

    for config in &world.cluster().servers[host].configs {
        arguments += &format!(" --set {config}");
    }
    if let Some(zone) = differences.zones.get(host) {
        arguments += &format!(" --rack {zone}");
    }
    if oddity == Some(Oddity::ShortRetention) {
        arguments += " --set log.retention.ms=500";
    }
    if differences.has(Oddity::MissingListener) && oddity != Some(Oddity::MissingListener) {
        let name = name_of(host);
        arguments += " --set listeners=PLAINTEXT://0.0.0.0:9092,APPS://0.0.0.0:9093";
        arguments += &format!(" --set advertised.listeners=PLAINTEXT://{name}:9092,APPS://{name}:9093");
        arguments += " --set listener.security.protocol.map=PLAINTEXT:PLAINTEXT,APPS:PLAINTEXT";
    }
    arguments
}

/// Gives a machine's disks their size, also those that a fault has replaced.
fn size_disks(world: &World, host: Host) {
    let Some(gibibytes) = world.plan.differences.disk_gibibytes.get(host) else { return };
    let is_small = world.cluster().servers[host].oddity == Some(Oddity::SmallDisk);
    let size = if is_small { SMALL_DISK } else { Size { total: gibibytes << 30, foreign: 0 } };

    for disk in world.kernel().machines[host].hardware.mounts.all() {
        disk.size = size;
    }
}

/// The flags by which a server finds the others.
fn membership_arguments(world: &World, host: Host) -> String {
    if world.cluster().is_private {
        return " --listen 0.0.0.0:9092".to_owned();
    }

    let members = world.members();
    let founders = 0..world.plan.founders;
    if world.plan.lists_founders
        && founders.contains(&host)
        && founders.clone().all(|one| members.contains(&one))
    {
        return format!(" --servers {}", founders.map(name_of).collect::<Vec<_>>().join(","));
    }

    // Only a server that belongs to the ensemble can admit another.
    let mut others = world.cluster().admitted();
    others.retain(|other| *other != host);
    let is_founder = world.cluster().servers[host].is_founder;
    if is_founder || others.is_empty() {
        return format!(" --peer-advertise {}", name_of(host));
    }
    format!(" --join {}", name_of(world.pick(&others)))
}

/// The binary of the last release, if the test is given one.
fn released_binary() -> Option<PathBuf> {
    std::env::var_os("LOGGOS_RELEASED_BINARY").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Lets a new server begin on the last release, or not.
pub fn draw_version(world: &World, host: Host) {
    // A release has no planted bugs.
    let needs_current = world.plan.planted_bug.is_some() || world.plan.has_default_timeouts();
    if released_binary().is_some() && !needs_current && !world.one_in(3) {
        world.cluster().servers[host].version = Version::Released;
    }
}

/// Gives a server the current binary from its next start on.
pub fn upgrade(world: &World, host: Host) {
    let previous = std::mem::replace(&mut world.cluster().servers[host].version, Version::Current);
    if previous == Version::Released {
        world.reach("a server is upgraded");
    }
}

/// A command of `loggos`, in an environment that is the same on each machine that runs the simulation.
pub fn command(version: Version, arguments: &str) -> Command {
    let mut command = Command::new(match version {
        Version::Released => released_binary().unwrap(),
        Version::Current => loggos_harness::binary(),
    });
    command.arg0("loggos").args(arguments.split(' ')).env_clear();
    command.envs(std::env::vars().filter(|(name, _)| INHERITED.contains(&name.as_str())));
    // Hides the processor's own random numbers, RDRAND and RDSEED, from the cryptographic library.
    command.env("OPENSSL_ia32cap", "~0x4000000000000000:~0x40000");
    command
}

/// Starts a server, unless it is running.
pub fn start(world: &World, host: Host) {
    start_with_journal(world, host, world.plan.layout.journal_dir);
}

pub fn start_with_journal(world: &World, host: Host, journal_dir: Option<&str>) {
    if world.is_running(host) {
        return;
    }

    let mut arguments = format!("serve --data-dir {DATA_DIR} --http-listen 0.0.0.0:{HTTP_PORT}");
    // The operator changes the voters from a machine without a data directory.
    arguments += " --console full";
    arguments += &membership_arguments(world, host);
    if world.plan.has_tier {
        arguments += &format!(" --tier {SHARED_MOUNT}/tier");
    }
    arguments += &storage_arguments(world, host, journal_dir);
    arguments += &differing_arguments(world, host);
    if !world.plan.has_default_timeouts() {
        for (name, values) in CONFIGS {
            arguments += &format!(" --set {name}={}", world.pick(values));
        }
    }
    let version = world.cluster().servers[host].version;
    world.note(format_args!("server-{host} starts on the {version:?} binary: {arguments}"));

    let mut command = command(version, &arguments);
    command.envs(world.plan.planted_bug.map(|bug| ("LOGGOS_PLANTED_BUG", bug)));
    if world.plan.load.map_or_else(|| world.one_in(4), |load| load == Load::Bursts) {
        // Only a heavy load makes a server measure its disk as fast, which direct writes need.
        let bypass_bytes: usize = world.pick(&[8 << 10, 64 << 10]);
        world.note(format_args!("server-{host} has fast disks, and bypasses from {bypass_bytes} bytes"));
        command.env("LOGGOS_BYPASS_BYTES", bypass_bytes.to_string());
    }
    size_disks(world, host);
    world.kernel().start(host, command);
}

/// Stops a server cleanly.
pub async fn stop(world: &World, host: Host) {
    world.oracle().steps.worsen(Conditions::OneAway);
    world.kernel().terminate(host);
    let stopped = world.until(|| !world.is_running(host));
    world.require("a clean stop", LIVENESS_TIMEOUT, stopped).await;

    let exit = world.kernel().machines[host].exit.take();
    assert!(world.plan.is_storm || exit == Some(Exit::Code(0)), "server-{host} has stopped with {exit:?}");
}

/// Cuts a machine's power for good. Whatever starts under its name later has empty disks.
pub fn destroy(world: &World, host: Host) {
    world.note(format_args!("server-{host} is destroyed"));
    world.oracle().note_fault();
    world.oracle().note_lost_cache();
    world.oracle().note_lost_disk(host);
    world.kernel().cut_power(host);

    let Kernel { machines, agenda, .. } = &mut *world.kernel();
    machines[host].hardware.mounts = Mounts::formatted(&world.plan.layout.mount_points(), agenda);
    machines[host].exit = None;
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
        if has_given_up(world, host) {
            start(world, host);
        }
    }
}
