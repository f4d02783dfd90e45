//! The course of a run: servers start, clients work through the faults, and then everything is read back.

use futures::FutureExt;
use futures::future::{LocalBoxFuture, select};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::faults::Faults;
use crate::plan::Cleanup;
use crate::servers;
use crate::workload::{
    admin, checks, consumer, dead_letters, forks, log_dirs, offsets, producer, queue, transactions,
};
use crate::world::{LIVENESS_TIMEOUT, World};

type Tasks<'a> = FuturesUnordered<LocalBoxFuture<'a, ()>>;

/// Returns a hash of all that has happened.
pub fn run(world: &World) -> u64 {
    world.note(format_args!("{:?}", world.plan));

    let supervisors = (0..world.plan.servers).map(|host| servers::supervise(world, host).boxed_local());
    world.run(beside(supervisors.collect(), course(world)))
}

/// Runs endless tasks for as long as `main` takes.
async fn beside(tasks: Tasks<'_>, main: impl Future<Output = ()>) {
    select(main.boxed_local(), tasks.count()).await;
}

async fn course(world: &World) {
    for host in 0..world.plan.servers {
        servers::start(world, host);
    }
    checks::await_recovery(world).await;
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
    }

    let faults = Faults::new(world);
    let suffer = async {
        faults.run().await;
        checks::await_recovery(world).await;
    };
    beside(clients(world), suffer).await;

    checks::await_moves(world).await;
    checks::read_everything(world).await;
    checks::drain_queues(world).await;
    checks::await_dead_letters(world).await;
    checks::wake_waiting_fetches(world).await;
    checks::probe_divergence(world).await;
    forks::replace_sources(world).await;
}

fn clients(world: &World) -> Tasks<'_> {
    let tasks = Tasks::new();
    for topic in &world.plan.topics {
        for _ in 0..world.draw(1..4) {
            tasks.push(producer::run(world, topic).boxed_local());
        }
        tasks.push(consumer::run(world, topic).boxed_local());
        tasks.push(admin::run(world, topic).boxed_local());

        if topic.is_queue {
            tasks.push(queue::run(world, topic).boxed_local());
        }
        if world.plan.moves_between_log_dirs {
            tasks.push(log_dirs::run(world, topic).boxed_local());
        }
        if topic.has_transactions {
            tasks.push(transactions::run(world, topic).boxed_local());
        }
        if world.plan.commits_offsets && !topic.is_queue && topic.cleanup != Cleanup::Recreation {
            tasks.push(offsets::run(world, topic).boxed_local());
        }
    }
    tasks
}
