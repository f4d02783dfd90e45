//! Runs the binary that ships, `loggos serve`, on simulated machines (decision 0076). A seed decides
//! the hardware, the configs, the clients, the faults and the order of all threads. README.md describes the
//! kinds of seeds, and what each requires.
//!
//! | module | job |
//! |---|---|
//! | `kernel` | serves the servers' system calls: threads, time, disks and networks |
//! | `world` | runs the kernel and the workload's tasks in turn |
//! | `plan`, `layout` | what a seed draws before the start |
//! | `differences` | how the servers of a seed differ: zones, disks, defaults and listeners |
//! | `mishap` | the plan of a seed with an operator's mistake, or an accident of a disk or a server |
//! | `full_link` | the plan of a seed in which readers fill the servers' links |
//! | `network_fault` | the plan of a seed with one long fault of the network |
//! | `scenario` | the course of a run |
//! | `cluster` | which machines are servers, and on which version |
//! | `servers` | starts and stops the servers |
//! | `faults` | what goes wrong, and what must work meanwhile |
//! | `workload` | Kafka clients, and an operator |
//! | `oracle` | what the clients were promised |
//! | `planted` | finds deliberate bugs |

#![cfg(test)]
#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]

mod cluster;
mod differences;
mod faults;
mod full_link;
mod kernel;
mod layout;
mod mishap;
mod network_fault;
mod oracle;
mod plan;
#[cfg(debug_assertions)]
mod planted;
mod scenario;
mod servers;
mod workload;
mod world;

mod system_tests {
    use loggos_seeds::{Seeds, sized};

    use crate::differences::{Differences, Oddity};
    use crate::full_link::{self, Writes};
    use crate::mishap::lost_founder::Departure;
    use crate::mishap::removed_nodes::{Remedy, Scope};
    use crate::mishap::{self, Flaw, Stop, Swap};
    use crate::network_fault::{self, Kind};
    use crate::plan::{Change, Fault, Plan};
    use crate::scenario;
    use crate::world::World;

    /// The first seed that `fits`. It is small otherwise, because the gate's servers are not optimised.
    fn first_small_seed(fits: impl Fn(&Plan) -> bool) -> u64 {
        let is_chosen = |seed: &u64| {
            let plan = World::new(*seed, false).plan;
            let is_small =
                plan.topics.len() == 1 && plan.load.is_none() && !plan.layout.has_several_log_dirs();
            is_small && !plan.is_storm && fits(&plan)
        };
        (0..).find(is_chosen).unwrap()
    }

    /// The first small seed with so many equal founders, and so many changes.
    fn small_seed(founders: usize, changes: usize) -> u64 {
        first_small_seed(|plan| {
            let is_equal = plan.differences == Differences::default();
            is_equal && plan.founders == founders && plan.life.len() == changes
        })
    }

    /// A lone server that has clean stops, over which it keeps its leader epochs, and power cuts.
    fn small_seed_with_lone_stops() -> u64 {
        first_small_seed(|plan| {
            let is_lone = plan.founders == 1 && plan.life.is_empty();
            let has_both = plan.faults.contains(&Fault::Stop) && plan.faults.contains(&Fault::PowerCut);
            is_lone && has_both && plan.differences == Differences::default()
        })
    }

    /// Three servers in zones get a fourth with a shorter retention, and then one of them retires.
    fn small_seed_with_differences() -> u64 {
        first_small_seed(|plan| {
            let differs = plan.differences.has(Oddity::ShortRetention) && !plan.differences.zones.is_empty();
            let is_light = plan.topics[0].value_bytes <= 3_000;
            differs && is_light && plan.founders == 3 && plan.life == [Change::Join, Change::Retirement]
        })
    }

    /// The first seed with wrong parts that `fits`. It is small otherwise.
    fn small_seed_with_wrong_parts(fits: impl Fn(&Plan, &Swap) -> bool) -> u64 {
        let is_chosen = |seed: &u64| {
            let plan = World::with_mishap(*seed, false).plan;
            let Some(swap) = plan.mishap.as_ref().and_then(|mishap| mishap.kind.swap()) else { return false };
            let is_small = !plan.layout.has_several_log_dirs() && !plan.moves_replicas && !swap.restarts;
            is_small && !swap.writes && fits(&plan, swap)
        };
        (0..).find(is_chosen).unwrap()
    }

    /// The first seed with this kind of fault that is short and has one partition.
    fn small_seed_with_network_fault(kind: Kind) -> u64 {
        let is_chosen = |seed: &u64| {
            let plan = World::with_network_fault(*seed, false).plan;
            let fault = plan.network_fault.unwrap();
            let is_short = fault.duration == network_fault::SHORTEST && !fault.ends_with_stop;
            fault.kind == kind && is_short && plan.topics[0].partitions == 1
        };
        (0..).find(is_chosen).unwrap()
    }

    /// The first seed that tests the health checks with this fault alone.
    fn small_seed_with_health_checks(fault: Fault) -> u64 {
        let is_chosen = |seed: &u64| {
            let plan = World::with_health_checks(*seed, false).plan;
            plan.faults == [fault] && !plan.is_storm && !plan.layout.has_several_log_dirs()
        };
        (0..).find(is_chosen).unwrap()
    }

    /// Runs the seeds that the environment chooses, or else the first one on a single disk that `fits`.
    fn run_chosen_or_first(draw: fn(u64, bool) -> World, fits: impl Fn(&Plan) -> bool) {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            let is_chosen = |seed: &u64| {
                let plan = draw(*seed, false).plan;
                plan.layout.mount_points().is_empty() && fits(&plan)
            };
            chosen.extend((0..).find(is_chosen));
        }

        seeds.run(chosen, |seed| scenario::run(&draw(seed, seeds.is_replay())));
    }

    #[test]
    fn real_servers_keep_their_promises() {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            chosen = vec![small_seed_with_lone_stops(), small_seed_with_differences(), small_seed(3, 1)];
            chosen.truncate(sized(2, 3));
        }

        seeds.run(chosen, |seed| scenario::run(&World::new(seed, seeds.is_replay())));
    }

    /// For choosing seeds. It starts no server.
    #[test]
    #[ignore = "prints the plans of LOGGOS_SEEDS"]
    fn print_plans() {
        for seed in Seeds::first(0).all() {
            eprintln!("{seed} {:?}", World::new(seed, false).plan);
        }
    }

    #[test]
    fn real_servers_lose_no_record_in_a_mishap() {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            let restore = small_seed_with_wrong_parts(|plan, swap| {
                swap.is_restore && plan.layout.journal_dir.is_some()
            });
            let older_registry = small_seed_with_wrong_parts(|_, swap| {
                swap.is_only_registry() && swap.has_flaw(Flaw::Older) && swap.creates_topic
            });
            chosen = sized(vec![restore], vec![restore, older_registry]);
        }

        seeds.run(chosen, |seed| scenario::run(&World::with_mishap(seed, seeds.is_replay())));
    }

    #[test]
    fn real_servers_keep_the_records_of_removed_nodes() {
        run_chosen_or_first(World::with_removed_nodes, |plan| {
            let mishap::Kind::RemovedNodes(removal) = &plan.mishap.as_ref().unwrap().kind else {
                return false;
            };
            let is_small = plan.founders == 1 && !plan.has_tier && !removal.restarts;
            is_small && removal.scope == Scope::Topic && removal.remedy == Remedy::CreateNodes
        });
    }

    #[test]
    fn real_servers_keep_the_default_of_a_lost_founder() {
        run_chosen_or_first(World::with_lost_founder, |plan| {
            let mishap::Kind::LostFounder(lost) = &plan.mishap.as_ref().unwrap().kind else { return false };
            let is_small = plan.topics[0].partitions == 1 && !lost.restarts_another;
            is_small && lost.departure == Departure::Loss && lost.dissent.broker_config == "log.retention.ms"
        });
    }

    #[test]
    fn real_servers_elect_the_longest_copy_after_a_restore() {
        run_chosen_or_first(World::with_copied_cluster, |plan| {
            let mishap = plan.mishap.as_ref().unwrap();
            let mishap::Kind::CopiedCluster(copied) = &mishap.kind else { return false };
            mishap.stop == Stop::Kill && copied.further_topics == 0 && !copied.loses_logs
        });
    }

    #[test]
    fn real_servers_lose_no_record_on_a_full_link() {
        run_chosen_or_first(World::with_full_links, |plan| {
            let link = plan.full_link.unwrap();
            let is_small = link.duration == full_link::SHORTEST && link.link_bytes_per_second() <= 300_000;
            is_small && plan.founders == 3 && link.writes == Writes::Backlog
        });
    }

    #[test]
    fn real_servers_go_on_during_a_network_fault() {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            let kinds = sized(vec![Kind::SlowLookups], vec![Kind::WrongMtu, Kind::SlowLookups]);
            chosen = kinds.into_iter().map(small_seed_with_network_fault).collect();
        }

        seeds.run(chosen, |seed| scenario::run(&World::with_network_fault(seed, seeds.is_replay())));
    }

    #[test]
    fn real_servers_are_green_only_while_they_work() {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            chosen = vec![small_seed_with_health_checks(Fault::CutLink)];
        }

        seeds.run(chosen, |seed| scenario::run(&World::with_health_checks(seed, seeds.is_replay())));
    }

    #[test]
    fn real_servers_make_the_same_calls_twice() {
        let seeds = Seeds::first(0);
        let mut chosen = Vec::from_iter(seeds.all());
        if chosen.is_empty() {
            chosen = vec![small_seed(2, 2)];
        }

        seeds.run(chosen, |seed| {
            assert_eq!(
                scenario::run(&World::new(seed, seeds.is_replay())),
                scenario::run(&World::new(seed, seeds.is_replay()))
            );
        });
    }
}
