//! The course of a run: servers start, clients work through the faults, and then everything is read back.

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::differences::Oddity;
use crate::faults::Faults;
use crate::plan::Cleanup;
use crate::servers;
use crate::workload::{
    admin, checks, consumer, dead_letters, forks, groups, key_order, load, log_dirs, offsets, producer,
    queue, transactions, wide_producer,
};
use crate::world::{LIVENESS_TIMEOUT, World, beside};

type Tasks<'a> = FuturesUnordered<LocalBoxFuture<'a, ()>>;

/// Returns a hash of all that has happened.
pub fn run(world: &World) -> u64 {
    world.note(format_args!("{:?}", world.plan));
    if let Some(mishap) = &world.plan.mishap {
        let faults = Faults::new(world);
        return world.run(faults.live_through_mishap(mishap));
    }

    let supervisors =
        (0..world.plan.operator_host()).map(|host| servers::supervise(world, host).boxed_local());
    let supervisors: Tasks<'_> = supervisors.collect();
    if world.plan.has_default_timeouts() {
        world.run(beside(supervisors.count(), course_on_default_timeouts(world).boxed_local()))
    } else {
        world.run(beside(supervisors.count(), course(world).boxed_local()))
    }
}

async fn course_on_default_timeouts(world: &World) {
    let faults = Faults::new(world);
    faults.found().await;
    checks::await_recovery(world).await;
    create_topics(world).await;
    checks::await_recovery(world).await;

    if let Some(fault) = world.plan.network_fault {
        faults.live_through_network_fault(fault).await;
    } else if let Some(full_link) = world.plan.full_link {
        faults.live_through_full_links(full_link).await;
    } else {
        faults.test_health_checks().await;
    }

    checks::await_recovery(world).await;
    checks::read_everything(world).await;
}

async fn course(world: &World) {
    let faults = Faults::new(world);
    faults.found().await;
    checks::await_recovery(world).await;
    create_topics(world).await;

    let suffer = async {
        faults.run().await;
        checks::await_recovery(world).await;
    };
    beside(clients(world).count(), suffer).await;
    assert!(world.cluster().is_upgraded());

    checks::await_moves(world).await;
    checks::commit_transactions(world).await;
    checks::read_everything(world).await;
    checks::check_compaction(world).await;
    checks::settle_groups(world).await;
    checks::await_expiry(world).await;
    checks::drain_queues(world).await;
    checks::await_dead_letters(world).await;
    checks::wake_waiting_fetches(world).await;
    checks::probe_divergence(world).await;
    forks::replace_sources(world).await;
    checks::check_removals(world);
}

async fn create_topics(world: &World) {
    for topic in &world.plan.topics {
        world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, topic)).await;
        if topic.has_dead_letters {
            world
                .require("a dead-letter topic", LIVENESS_TIMEOUT, dead_letters::create_topic(world, topic))
                .await;
        }
        if topic.is_queue {
            let configured = world.retry(async || queue::configure(world, topic).await);
            world.require("a group's configs", LIVENESS_TIMEOUT, configured).await;
        }
        // An older release refuses the order, which then begins after the upgrade.
        if topic.is_ordered && world.cluster().is_upgraded() {
            key_order::switch_on(world, topic).await;
        }
    }

    if world.plan.load.is_some() {
        let topic = world.plan.topics[0].of_load();
        world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, &topic)).await;
    }

    if world.plan.differences.has(Oddity::SmallDisk) {
        let topic = world.plan.topics[0].of_ballast();
        world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, &topic)).await;
        world.require("the ballast", LIVENESS_TIMEOUT, load::write_ballast(world, &topic)).await;
    }
}

fn clients(world: &World) -> Tasks<'_> {
    let tasks = Tasks::new();
    if let Some(load) = world.plan.load {
        tasks.push(load::run(world, load).boxed_local());
    }
    if world.one_in(2) {
        tasks.push(wide_producer::run(world).boxed_local());
    }

    for topic in &world.plan.topics {
        for _ in 0..world.draw(1..4) {
            tasks.push(producer::run(world, topic).boxed_local());
        }
        tasks.push(consumer::run(world, topic).boxed_local());
        tasks.push(admin::run(world, topic).boxed_local());

        if topic.is_queue {
            tasks.push(queue::run(world, topic).boxed_local());
        }
        if topic.is_ordered {
            tasks.push(queue::run(world, topic).boxed_local());
            tasks.push(key_order::switch(world, topic).boxed_local());
        }
        if world.plan.moves_between_log_dirs {
            tasks.push(log_dirs::run(world, topic).boxed_local());
        }
        if topic.has_transactions {
            tasks.push(transactions::run(world, topic).boxed_local());
        }
        if topic.group.is_some() {
            tasks.push(groups::run(world, topic).boxed_local());
        }
        if world.plan.commits_offsets && !topic.is_queue && topic.cleanup != Cleanup::Recreation {
            tasks.push(offsets::run(world, topic).boxed_local());
        }
    }
    tasks
}
