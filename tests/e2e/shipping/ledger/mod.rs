//! The whole way of a fleet's logs, checked against a ledger of what was written.
//!
//! Agents with different host names ship the same paths to three servers. A group consumes, a mirror copies
//! to a second cluster, and `load` writes Parquet there. Meanwhile the logs rotate, and `PROPTEST_RNG_SEED`
//! draws outages, quotas, reloads, kills, power cuts and machines that go. After the guide's rule for
//! duplicates, each line must be in the files once, or its loss must have been counted and reported. No
//! loss may be reported that didn't happen, and no file may stay failing. Every shipped byte must belong to a
//! generation of a selected log, and have passed that log's masks. At last a part is replayed by time.
//!
//! | file | job |
//! |---|---|
//! | `faults` | what goes wrong when (pure) |
//! | `logs` | writes and rotates a log, and keeps its ledger |
//! | `archives` | foreign archives among the logs |
//! | `host` | a machine with its logs and its agent |
//! | `sites` | the two clusters, the group, the mirror and the load |
//! | `runs` | single runs: from cron, overtaken by retention, or interrupted |
//! | `stall` | an agent that is frozen while its logs rotate |
//! | `audit` | compares the files with the ledger |
//! | `replay` | reads a time range, and rewinds the group |
//!
//! Time passes in ticks. A tick waits for responses of agents, so it grows on a busy machine.

mod archives;
mod audit;
mod faults;
mod host;
mod logs;
mod replay;
mod runs;
mod sites;
mod stall;

use std::time::Duration;

use tempfile::TempDir;

use self::faults::Faults;
use self::host::Host;
use self::sites::Sites;

type Tick = u32;

const TICK: Duration = Duration::from_millis(100);
/// The agents that each tick waits for.
const POLLED_HOSTS: usize = 4;

#[test]
fn each_line_of_four_hosts_is_loaded_once_or_reported_lost() {
    run(4, 1);
}

#[test]
#[ignore = "it keeps a machine busy, and is run by `make chaos`"]
fn chaos_of_forty_hosts() {
    run(40, 3);
}

/// Every round has each kind of fault.
fn run(host_count: usize, rounds: Tick) {
    eprintln!("replay with PROPTEST_RNG_SEED={}", loggos_seeds::base_seed());
    let dir = TempDir::with_prefix("loggos-ledger-").expect("a directory");
    let faults = Faults::draw(host_count, rounds);
    let mut sites = Sites::start(dir.path());
    let mut hosts =
        Vec::from_iter((0..host_count).map(|index| Host::start(dir.path(), index, &sites.bootstrap())));

    for tick in 0..=faults.end() {
        let active = faults.at(tick);
        sites.follow(&active);
        for host in &mut hosts {
            host.follow(&active, tick);
            host.write(&active, tick);
        }

        let first = tick as usize * POLLED_HOSTS;
        (first..first + POLLED_HOSTS).for_each(|index| hosts[index % host_count].poll());
        std::thread::sleep(TICK);
    }

    // A log's lines keep their order, so all that will arrive has arrived before its last line.
    sites.await_recovery();
    hosts.iter_mut().for_each(|host| host.await_brokers(faults.end()));
    let last_lines = Vec::from_iter(hosts.iter_mut().flat_map(|host| host.write_last_lines(faults.end())));
    sites.await_consumed(&last_lines);
    hosts.iter_mut().for_each(|host| host.finish(faults.end()));
    let mut violations = runs::check_gaps(&sites);
    violations.extend(runs::check_interrupted_agent(&sites));
    violations.extend(runs::check_cron(&sites));
    violations.extend(stall::check(&sites));
    sites.await_throttled_requests();

    let rows = audit::read(&sites.finish_load());
    sites.await_consumed_offsets(&rows);
    violations.extend(runs::check_interrupted_load(&sites, rows.len()));
    violations.extend(audit::check(&hosts, &rows, faults.end()));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    replay::check(&mut sites);
}
