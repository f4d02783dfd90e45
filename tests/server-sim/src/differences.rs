//! How the servers of a seed differ, and the further changes that their cluster lives through.
//!
//! It is drawn from a generator of its own, so the rest of a seed's plan doesn't depend on it.

use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::kernel::agenda::Host;
use crate::kernel::disk::Size;
use crate::plan::{Change, Cleanup, Plan, REDUNDANT};

/// Other files take 81 % of it. The rest holds a server with the smallest journal, and all replicas.
pub const SMALL_DISK: Size = Size { total: 256 << 20, foreign: 208 << 20 };
/// More than 1 % of the small disk. The balancer may take smaller logs for negligible.
pub const BALLAST_BYTES: usize = 3 << 20;

/// What sets one newcomer apart from all other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oddity {
    /// Its default for topics is half a second, and the others' is a week.
    ShortRetention,
    /// The others have a second listener.
    MissingListener,
    SmallDisk,
}

impl Oddity {
    /// Whether the cluster must keep replicas away from such a server.
    pub const fn is_unfit(self) -> bool {
        matches!(self, Self::MissingListener | Self::SmallDisk)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// By hosts; empty if no server has a zone.
    pub zones: Vec<&'static str>,
    /// By hosts; empty if all disks have the default size.
    pub disk_gibibytes: Vec<usize>,
    pub odd_newcomer: Option<(Host, Oddity)>,
}

/// A server that joins.
struct Newcomer {
    host: Host,
    /// Whether three other servers are there from then on, so that no partition ever needs it.
    is_dispensable: bool,
}

impl Differences {
    pub fn has(&self, oddity: Oddity) -> bool {
        self.odd_newcomer.is_some_and(|(_, drawn)| drawn == oddity)
    }

    pub fn oddity_of(&self, host: Host) -> Option<Oddity> {
        self.odd_newcomer.filter(|(odd, _)| *odd == host).map(|(_, oddity)| oddity)
    }

    /// The hosts of each zone.
    pub fn hosts_by_zone(&self) -> Vec<Vec<Host>> {
        let hosts_in = |zone| (0..self.zones.len()).filter(|host| self.zones[*host] == zone).collect();
        ZONES.map(hosts_in).into_iter().filter(|hosts: &Vec<Host>| !hosts.is_empty()).collect()
    }
}

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Lets the servers differ in half of the plans that ever have two.
pub fn add_to(plan: &mut Plan, rng: &mut SmallRng) {
    if sizes_of(plan) == [1] || rng.random() {
        return;
    }

    // Few lives would otherwise take three voters to five.
    if sizes_of(plan).ends_with(&[REDUNDANT, REDUNDANT + 1]) && rng.random_ratio(1, 3) {
        plan.life.push(Change::Join);
    }

    let sizes = sizes_of(plan);
    let hosts = plan.operator_host();
    plan.differences = Differences {
        zones: draw_zones(plan, rng),
        disk_gibibytes: (0..hosts).map(|_| *[16, 64, 1024].choose(rng).unwrap()).collect(),
        odd_newcomer: draw_odd_newcomer(plan, &sizes, rng),
    };

    // These are about the promises that hold without a fault.
    if plan.is_storm {
        return;
    }
    if plan.differences.odd_newcomer.is_some_and(|(_, oddity)| oddity.is_unfit()) {
        plan.life.push(Change::Outage);
    } else if sizes.last() > Some(&1) && rng.random() {
        plan.life.push(Change::Maintenance);
    }
}

/// The number of servers at the start, and after each change.
fn sizes_of(plan: &Plan) -> Vec<usize> {
    let mut sizes = vec![plan.founders];
    for (step, change) in plan.life.iter().enumerate() {
        sizes.push(change.servers_after(sizes[step]));
    }
    sizes
}

fn draw_zones(plan: &Plan, rng: &mut SmallRng) -> Vec<&'static str> {
    // The first three voters must not give the majority to another zone than the first server's, or a lone
    // voter could rightly stay alone. After an early retirement, any hosts may be those three.
    let may_retire_early = plan.founders < REDUNDANT && plan.life.contains(&Change::Retirement);
    if may_retire_early || rng.random_ratio(1, 3) {
        return Vec::new();
    }

    let mut zones = if rng.random_ratio(1, 4) { vec!["a", "b", "a"] } else { ZONES.to_vec() };
    let crowded = *ZONES.choose(rng).unwrap();
    let draw_zone = || if rng.random_ratio(2, 3) { crowded } else { ZONES.choose(rng).unwrap() };
    zones.resize_with(plan.operator_host(), draw_zone);
    zones
}

fn newcomers(plan: &Plan, sizes: &[usize]) -> Vec<Newcomer> {
    let mut newcomers = Vec::new();
    for (step, change) in plan.life.iter().enumerate() {
        if *change == Change::Join || (*change == Change::Loss && sizes[step] == REDUNDANT) {
            let is_dispensable = sizes[step + 1..].iter().all(|size| *size > REDUNDANT);
            newcomers.push(Newcomer { host: plan.founders + newcomers.len(), is_dispensable });
        }
    }
    newcomers
}

fn draw_odd_newcomer(plan: &Plan, sizes: &[usize], rng: &mut SmallRng) -> Option<(Host, Oddity)> {
    // Only such a topic shows a retention that is too short.
    let keeps_records =
        plan.topics.iter().any(|topic| matches!(topic.cleanup, Cleanup::Never | Cleanup::DeleteRecords));
    let fits_small_disk = plan.load.is_none()
        && !plan.layout.has_several_log_dirs()
        && plan.topics.iter().all(|topic| topic.value_bytes <= 3_000);

    let mut possible = Vec::new();
    for Newcomer { host, is_dispensable } in newcomers(plan, sizes) {
        if keeps_records {
            possible.push((host, Oddity::ShortRetention));
        }
        if is_dispensable && !plan.moves_replicas {
            possible.push((host, Oddity::MissingListener));
        }
        if is_dispensable && fits_small_disk && !plan.is_storm {
            possible.extend([(host, Oddity::SmallDisk); 4]);
        }
    }
    possible.choose(rng).copied()
}
