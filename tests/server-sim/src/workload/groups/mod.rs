//! The members of a consumer group. They join, commit offsets for what they own, stall, leave and crash.
//!
//! | file | job |
//! |---|---|
//! | this one | the members' lives, and the group's state after the faults |
//! | `member` | what a member owns and commits, in either protocol |
//! | `classic` | JoinGroup, SyncGroup and Heartbeat, with eager rebalances |
//! | `consumer` | ConsumerGroupHeartbeat (KIP-848) |

mod classic;
mod consumer;
mod member;

use std::cell::RefCell;
use std::time::Duration;

use futures::future::join_all;

use crate::plan::TopicPlan;
use crate::servers::SESSION_MS;
use crate::world::{LIVENESS_TIMEOUT, World};
use member::Member;

fn session_timeout() -> Duration {
    Duration::from_millis(SESSION_MS.parse().unwrap())
}

/// Keeps up to three members in a topic's group.
pub async fn run(world: &World, topic: &TopicPlan) {
    let one_after_another = async || {
        loop {
            world.pause(0..1_000).await;
            live(world, topic).await;
        }
    };
    join_all((0..world.draw(2..4)).map(|_| one_after_another())).await;
}

async fn live(world: &World, topic: &TopicPlan) {
    let mut member = Member::new(world, topic);
    for _ in 0..world.draw(3..40) {
        member.poll().await;
        if world.one_in(30) {
            // The member returns believing that it owns its partitions, perhaps after its session has ended.
            world.sleep(session_timeout().mul_f64(world.draw(0.5..2.0))).await;
            member.commit().await;
        }
    }

    if !world.one_in(4) {
        member.leave().await;
    }
}

/// Requires that new members share all partitions evenly, in spite of those that have crashed; that they keep
/// them; and that the last one takes over from one that leaves. No fault may be under way.
pub async fn settle(world: &World, topic: &TopicPlan) {
    // For each member: how many partitions it owns, and since when.
    let shares = RefCell::new([(0, Duration::ZERO); 2]);
    let mut members = [Member::new(world, topic), Member::new(world, topic)];

    let is_settled = || {
        let [(first, first_since), (second, second_since)] = *shares.borrow();
        let has_lasted = world.now() > first_since.max(second_since) + session_timeout() * 3 / 2;
        first + second == topic.partitions as usize && first.abs_diff(second) <= 1 && has_lasted
    };
    let work = join_all(members.iter_mut().enumerate().map(async |(index, member)| {
        while !is_settled() {
            member.poll().await;
            shares.borrow_mut()[index] = member.share();
        }
    }));
    world.require("a group's members to share its partitions", LIVENESS_TIMEOUT, work).await;

    let [mut leaving, mut staying] = members;
    let has_left = leaving.leave().await.is_some();
    let taken_over = async {
        while staying.share().0 < topic.partitions as usize {
            staying.poll().await;
        }
    };
    // After a confirmed leave, nobody may wait for the session's end.
    let timeout = if has_left { session_timeout() * 9 / 10 } else { LIVENESS_TIMEOUT };
    world.require("a member to take over from one that has left", timeout, taken_over).await;
    world.reach("group: settled");
}
