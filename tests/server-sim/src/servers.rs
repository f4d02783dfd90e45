//! Starts and stops servers as the manual says: with host names and default ports.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::kernel::Exit;
use crate::kernel::agenda::Host;
use crate::kernel::disk::SHARED_MOUNT;
use crate::kernel::network::name_of;
use crate::world::{LIVENESS_TIMEOUT, World};

pub const BROKER_DIRECTORY: &str = "/data/broker";

/// The variables that a server gets from the test's environment.
const INHERITED: [&str; 2] = ["LOGGOS_LOG", "LOGGOS_PLANTED_BUG"];

/// Each start draws one value of each. None weakens a promise.
const CONFIGS: [(&str, &[&str]); 12] = [
    ("loggos.tier.snapshot.interval.ms", &["1000", "60000"]),
    ("loggos.journal.bytes", &["8388608", "8388608", "12582912", "33554432", "268435456"]),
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

/// Starts a server, unless it is running.
pub fn start(world: &World, host: Host) {
    if world.kernel().machines[host].is_running() {
        return;
    }

    let mut arguments = format!("serve --data-dir /data --broker-id {host}");
    if world.plan.servers == 1 {
        arguments += " --listen 0.0.0.0:9092";
    } else {
        let names: Vec<String> = (0..world.plan.servers).map(name_of).collect();
        arguments += &format!(" --servers {}", names.join(","));
    }
    if world.plan.has_tier {
        arguments += &format!(" --tier {SHARED_MOUNT}/tier");
    }
    for (name, values) in CONFIGS {
        arguments += &format!(" --set {name}={}", world.pick(values));
    }
    world.note(format_args!("server-{host} starts: {arguments}"));

    let mut command = Command::new(loggos_harness::binary());
    command.arg0("loggos").args(arguments.split(' ')).env_clear();
    command.envs(std::env::vars().filter(|(name, _)| INHERITED.contains(&name.as_str())));
    command.envs(world.plan.planted_bug.map(|bug| ("LOGGOS_PLANTED_BUG", bug)));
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

/// Restarts a server that has given up, as systemd does. Only a start during another fault may do so.
pub async fn supervise(world: &World, host: Host) {
    loop {
        world.until(|| matches!(world.kernel().machines[host].exit, Some(Exit::Code(1..)))).await;
        assert!(world.plan.is_storm, "server-{host} has exited by itself");
        world.reach("a server gave up");

        world.pause(500..1000).await;
        start(world, host);
    }
}
