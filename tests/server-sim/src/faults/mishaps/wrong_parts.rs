//! The operator starts servers on older, empty, foreign or corrupt parts, and then puts the right ones back.
//!
//! While the registry and one complete replica are right, there is one history, and all oracles keep their
//! promises. A lone server, or a cluster on an older registry, can begin a second one.

use std::time::Duration;

use super::parts::{Backup, Held};
use super::survival::held_records;
use crate::faults::Faults;
use crate::kernel::agenda::Host;
use crate::mishap::{Flaw, Mishap, Part, Stop, Swap};
use crate::oracle::Records;
use crate::workload::{admin, checks, log_dirs, operator};
use crate::world::LIVENESS_TIMEOUT;

/// How long the seed waits for what servers on wrong parts may never do.
const PATIENCE: Duration = Duration::from_secs(4);
/// In the message with which a lone server refuses an older part.
const AGE_REFUSAL: &str = "differ in age";

impl Faults<'_> {
    pub(super) async fn swap_parts(&self, mishap: &Mishap, swap: &Swap, foreign: Option<Backup>) {
        let world = self.world;
        let victims = swap.hosts();
        let older = self.copy_and_go_on(swap, &victims).await;
        self.bring_down(mishap, &victims).await;

        let mut held = self.make_wrong_parts(swap, &older, foreign.as_ref());
        let mut records = world.oracle().committed_records();
        if let Some(foreign) = &foreign {
            records.extend(foreign.records.intersection(&held_records(&held)));
        }
        self.exchange_all(&mut held);

        let can_diverge = self.is_lone() || swap.has_registry();
        let promises = can_diverge.then(|| world.oracle().suspend());
        self.start_on_wrong_parts(mishap, &victims).await;
        if swap.is_restore {
            self.without_exits(self.require_served(&older.records, &held)).await;
            world.reach("mishap: a restore serves its backup");
        }

        let needless_refusals = self.needless_refusals(swap);
        let has_run = world.members().iter().any(|host| world.is_running(*host));
        let has_written = swap.writes && has_run;
        if has_written {
            self.write_in_between(can_diverge).await;
        }

        self.halt(&victims, swap.second_stop).await;
        records.extend(world.oracle().committed_records());
        self.check_copies(&records, &held);
        if let Some(promises) = promises {
            world.oracle().resume(promises);
        }

        self.put_right_parts_back(&mut held, &victims).await;

        // A lone server that has recovered a corrupt volume goes on from there, so the intact one is older.
        let has_recovered_corruption = self.is_lone() && has_run && swap.has_corrupt_volume();
        let has_accepted_copy = has_run && self.is_copy_unproven(mishap, swap);
        // A restore has left the right parts as they were, whatever was written to the backup.
        let has_diverged = can_diverge && has_written && !swap.is_restore;
        if has_diverged || has_recovered_corruption || has_accepted_copy {
            self.check_both_histories(swap, &records, &held, has_written).await;
        } else {
            self.require_recovery(&held).await;
        }

        self.check_copies(&records, &held);
        // This comes last, so that it hides no loss.
        assert!(needless_refusals.is_empty(), "starts were refused without a reason: {needless_refusals:?}");
    }

    fn is_lone(&self) -> bool {
        self.world.plan.founders == 1
    }

    /// Whether no creation time tells a lone server's older part from the right one. Nothing else refuses the
    /// start, so the server goes on from the copy, and the right part is then older.
    fn is_copy_unproven(&self, mishap: &Mishap, swap: &Swap) -> bool {
        let is_from_crashed_run = mishap.stop != Stop::Clean && !swap.copies_after_stop && !swap.restarts;
        let has_birth_times = self.hardware(mishap.victim).has_birth_times;

        // The operator replaces the files of `coordinator/`, so the directory keeps its creation time.
        let mut older = swap.parts.iter().filter(|wrong| wrong.flaw == Flaw::Older);
        let shows_copy = has_birth_times && older.any(|wrong| wrong.part != Part::Coordinator);

        self.is_lone() && swap.has_flaw(Flaw::Older) && is_from_crashed_run && !shows_copy
    }

    /// Copies the disks, and then lets the cluster do what the copy doesn't know of.
    async fn copy_and_go_on(&self, swap: &Swap, victims: &[Host]) -> Backup {
        let world = self.world;
        if !swap.has_flaw(Flaw::Older) {
            return self.back_up();
        }

        let doomed = self.topic_named("doomed");
        if swap.deletes_topic {
            self.create_topic(&doomed).await;
            self.write_some().await;
        }
        self.reassign_if_planned().await;

        if swap.copies_after_stop {
            self.halt(victims, Stop::Clean).await;
        }
        let older = self.back_up();
        self.start_and_recover().await;

        if swap.restarts {
            self.halt(victims, world.pick(&[Stop::Clean, Stop::Kill])).await;
            self.start_and_recover().await;
        }
        if swap.creates_topic {
            self.create_topic(&self.topic_named("newer")).await;
            checks::await_recovery(world).await;
        }

        self.reassign_if_planned().await;
        if world.plan.moves_between_log_dirs {
            log_dirs::move_replica(world, &world.plan.topics[0]).await;
            checks::await_moves(world).await;
        }
        if swap.has_single_coordinator() {
            self.await_ensemble().await;
        }

        // This comes last, so that the journal still has the deletion.
        if swap.deletes_topic {
            let deleted = world.retry(async || admin::delete_topic(world, &doomed).await);
            world.require("a topic's deletion", LIVENESS_TIMEOUT, deleted).await;
        }
        older
    }

    async fn start_and_recover(&self) {
        self.start_stopped(None).await;
        self.without_exits(checks::await_recovery(self.world)).await;
    }

    async fn reassign_if_planned(&self) {
        let world = self.world;
        if !world.plan.moves_replicas {
            return;
        }

        for (topic, partition) in checks::partitions(world) {
            admin::reassign(world, &topic, partition).await;
        }
        world.pause(300..800).await;
        checks::await_recovery(world).await;
    }

    fn make_wrong_parts(&self, swap: &Swap, older: &Backup, foreign: Option<&Backup>) -> Vec<Held> {
        let mut held = Vec::new();
        for wrong in &swap.parts {
            self.world.reach(format_args!("mishap: {:?} {:?}", wrong.flaw, wrong.part));
            for host in wrong.hosts() {
                held.extend(self.make_wrong_part(*wrong, host, older, foreign));
            }
        }
        held
    }

    fn exchange_all(&self, held: &mut [Held]) {
        self.world.oracle().expects_corruption = true;
        for part in held {
            self.exchange(part);
        }
    }

    /// Returns when each victim has refused its start, or has had time to act on its parts.
    async fn start_on_wrong_parts(&self, mishap: &Mishap, victims: &[Host]) {
        let world = self.world;
        for host in world.members() {
            world.take_output(host);
        }

        let held_back = mishap.last_complete_server();
        self.start_stopped(held_back).await;
        self.start_late(held_back).await;

        let settled = async {
            for host in victims {
                while world.is_running(*host) && !operator::is_ready(world, *host).await {
                    world.pause(100..300).await;
                }
            }
        };
        world.within(PATIENCE, settled).await;
        world.pause(300..2_500).await;
    }

    /// The last words of the servers that have refused parts on which they must start.
    fn needless_refusals(&self, swap: &Swap) -> Vec<String> {
        let world = self.world;
        let mut needless = Vec::new();
        for host in self.exited_servers() {
            let output = world.take_output(host);
            if self.is_lone() && output.contains(AGE_REFUSAL) {
                world.reach("mishap: parts are refused for their age");
            } else if swap.has_unusable_part(self.is_lone()) {
                world.reach("mishap: an unusable part is refused");
            } else {
                needless.push(format!("server-{host}: {}", output.lines().last().unwrap_or_default()));
            }
        }
        needless
    }

    /// Any of these requests may fail.
    async fn write_in_between(&self, may_create_topic: bool) {
        let world = self.world;
        world.reach("mishap: writes in between");
        if may_create_topic && world.one_in(2) {
            let topic = self.topic_named("in-between");
            world.within(PATIENCE, admin::create_topic(world, &topic)).await;
        }
        world.within(PATIENCE, checks::write_everywhere(world)).await;
    }

    async fn put_right_parts_back(&self, held: &mut [Held], victims: &[Host]) {
        let world = self.world;
        world.note("the right parts are put back");
        self.exchange_all(held);

        // Nobody has to do this, but it is the obvious repair.
        if world.one_in(3) {
            for host in victims {
                self.move_strays_back(*host);
            }
        }
        self.start_stopped(None).await;
    }

    /// Either history may be served. A lone server may refuse its parts now, and a partition may await a
    /// directory that the operator holds. Neither can happen if only the registry was wrong.
    async fn check_both_histories(&self, swap: &Swap, records: &Records, held: &[Held], has_written: bool) {
        let world = self.world;
        world.reach("mishap: two histories");
        let must_recover = swap.is_only_registry();

        let checked = async {
            // At first the metadata shows the ISRs from before the swap.
            world.pause(2_000..4_000).await;
            let timeout = if must_recover { LIVENESS_TIMEOUT } else { PATIENCE };
            let healthy = world.retry(async || admin::healthy_replicas(world).await);
            let is_healthy = world.within(timeout, healthy).await.is_some();

            self.check_copies(records, held);
            assert!(is_healthy || !must_recover, "the replicas are not in sync again on the right registry");
            if is_healthy && has_written {
                self.require_report(records, held, must_recover).await;
            }
        };

        if self.is_lone() {
            checked.await;
        } else {
            self.without_exits(checked).await;
        }
    }
}
