//! Shows the oracle where the replicas and the votes are.

use std::time::Duration;

use super::operator;
use super::routing::{self, Metadata};
use crate::differences::Oddity;
use crate::oracle::{Hosts, Machines, PartitionId};
use crate::plan::{BALLAST, REDUNDANT};
use crate::world::World;

fn machines(world: &World) -> Machines {
    let servers = (0..world.plan.operator_host()).map(|host| Hosts::from([host]));
    let zones = world.plan.differences.hosts_by_zone().into_iter().map(Hosts::from_iter);
    let cluster = world.cluster();

    Machines {
        losses: servers.chain(zones).collect(),
        without_listener: cluster.member_with(Oddity::MissingListener),
        nearly_full: cluster.member_with(Oddity::SmallDisk),
    }
}

/// The servers of a partition whose replicas are all in sync. More than three are the last moment of a move.
fn settled_hosts(metadata: &Metadata, id: PartitionId) -> Option<Hosts> {
    let partition = metadata.partition(id)?;
    let is_settled = partition.is_healthy() && partition.replicas.len() <= REDUNDANT;
    is_settled.then(|| partition.in_sync.iter().copied().collect())
}

/// Takes the metadata of all running servers. One of them may lag, so only what all agree on counts.
pub fn note_replicas(world: &World, views: &[Metadata]) {
    let Some((first, others)) = views.split_first() else { return };
    if !world.oracle().is_upgraded || world.plan.moves_replicas {
        return;
    }

    let machines = machines(world);
    for id in first.partitions.iter().map(|partition| partition.id) {
        let Some(hosts) = settled_hosts(first, id) else { continue };
        if others.iter().all(|other| settled_hosts(other, id).as_ref() == Some(&hosts)) {
            let is_large = first.topics.get(BALLAST) == Some(&id.0);
            world.oracle().steps.see_replicas(&machines, id, &hosts, is_large);
        }
    }
}

/// Takes the voters that each member lists.
pub fn note_voters(world: &World, lists: &[Hosts]) {
    if world.oracle().is_upgraded && lists.iter().all(|voters| *voters == lists[0]) {
        let machines = machines(world);
        world.oracle().steps.see_voters(&machines, &lists[0]);
    }
}

/// Gives the cluster time for steps that it need not take, or must not.
pub async fn watch(world: &World, duration: Duration) {
    let deadline = world.now() + duration;
    while world.now() < deadline {
        world.pause(400..600).await;
        look(world).await;
    }
}

pub async fn look(world: &World) -> Option<()> {
    let mut views = Vec::new();
    for host in world.members().into_iter().filter(|host| world.is_running(*host)) {
        views.push(routing::metadata(world, host).await?);
    }
    note_replicas(world, &views);

    operator::whole_ensemble(world).await
}
