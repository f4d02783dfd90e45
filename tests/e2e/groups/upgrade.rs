//! Live groups of every kind in a rolling upgrade, and on the way back. The members are bare and never
//! rejoin, so one that the cluster has forgotten fails the test.

use loggos_harness::brokers::Brokers;
use loggos_harness::share::{ACCEPT, ack};
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{Server, eventually, released_binary, streams};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::error_codes::{code, commit_of, committed, group, join};
use crate::queues::fixture::{Queue, attempt};
use crate::queues::membership::join_request;
use crate::queues::upgrade::pair;
use crate::support::downgrade::upgrade_and_downgrade;
use crate::support::scratch::Scratch;

const TOPIC: &str = "jobs";
/// Enough groups of each kind that both brokers coordinate some.
const GROUPS: usize = 6;

/// A member, as its next heartbeat.
enum Member {
    Classic(HeartbeatRequest),
    Consumer(ConsumerGroupHeartbeatRequest),
    Share(ShareGroupHeartbeatRequest),
    Streams(Box<streams::Member>),
}

impl Member {
    fn classic(brokers: &Brokers, id: &str) -> Self {
        let mut joined = JoinGroupResponse::default();
        on_coordinator(brokers, id, |client| {
            joined = client.call(3, &join(id, "", "range").with_session_timeout_ms(300_000));
            joined.error_code
        });
        let sync = SyncGroupRequest::default()
            .with_group_id(group(id))
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id);
        on_coordinator(brokers, id, |client| client.call(3, &sync).error_code);
        let request = HeartbeatRequest::default().with_group_id(group(id)).with_member_id(joined.member_id);
        Self::Classic(request.with_generation_id(joined.generation_id))
    }

    fn consumer(id: &str) -> Self {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(group(id))
            .with_member_id(text("member"))
            .with_rebalance_timeout_ms(300_000)
            .with_subscribed_topic_names(Some(vec![name(TOPIC)]));
        Self::Consumer(request.with_topic_partitions(Some(Vec::new())))
    }

    fn streams(brokers: &Brokers, id: &str) -> Self {
        brokers.configure_group(id, &[("streams.initial.rebalance.delay.ms", "0")]);
        Self::Streams(Box::new(streams::Member::new(
            id,
            "member",
            vec![streams::subtopology("0", TOPIC, None)],
        )))
    }

    /// Its group id, member id and epoch.
    fn identity(&self) -> (String, String, i32) {
        let (group, member, epoch) = match self {
            Self::Classic(next) => (&next.group_id, &next.member_id, next.generation_id),
            Self::Consumer(next) => (&next.group_id, &next.member_id, next.member_epoch),
            Self::Share(next) => (&next.group_id, &next.member_id, next.member_epoch),
            Self::Streams(one) => (&one.request.group_id, &one.request.member_id, one.request.member_epoch),
        };
        (group.to_string(), member.to_string(), epoch)
    }

    /// Sends a heartbeat, which must leave the topic's partition with this member.
    fn heartbeat(&mut self, client: &mut Client) -> i16 {
        match self {
            Self::Classic(next) => client.call(3, next).error_code,
            Self::Consumer(next) => {
                let response = client.call(1, next);
                next.member_epoch = next.member_epoch.max(response.member_epoch);
                assert!(response.assignment.is_none_or(|assigned| assigned.topic_partitions.len() == 1));
                response.error_code
            }
            Self::Share(next) => {
                let response = client.call(1, next);
                next.member_epoch = next.member_epoch.max(response.member_epoch);
                assert!(response.assignment.is_none_or(|assigned| assigned.topic_partitions.len() == 1));
                response.error_code
            }
            Self::Streams(member) => {
                let code = member.heartbeat(client).expect("a response").error_code;
                assert!(code != 0 || member.tasks() == 1);
                code
            }
        }
    }
}

/// Repeats a request while its group moves. Any other error fails the test.
pub fn on_coordinator(brokers: &Brokers, id: &str, mut request: impl FnMut(&mut Client) -> i16) {
    eventually("the coordinator responds", || {
        brokers.try_coordinator(id).is_some_and(|mut client| match ErrorCode::new(request(&mut client)) {
            ErrorCode::NONE => true,
            ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => false,
            code => panic!("{id}: {code}"),
        })
    });
}

/// Each member finds the offset of the round before, and commits this round's.
fn commit_round(brokers: &Brokers, members: &mut [Member], round: i64) {
    for member in members {
        let (id, member_id, before) = member.identity();
        on_coordinator(brokers, &id, |client| member.heartbeat(client));
        let (.., epoch) = member.identity();
        assert!(round == 0 || epoch == before, "{id} has rebalanced in round {round}");
        if matches!(member, Member::Share(_)) {
            continue;
        }
        if round > 0 {
            let mut client = brokers.try_coordinator(&id).expect("it has just responded");
            assert_eq!(committed(&mut client, &id), round - 1, "{id}");
        }
        let commit = commit_of(&id, (&member_id, epoch), (round, ""), TOPIC);
        on_coordinator(brokers, &id, |client| code(&client.call(9, &commit)));
    }
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_groups_of_every_kind_keep_their_members_and_offsets_in_both_directions() {
    let Some(released) = released_binary() else { return };
    // Groups move from the old release to the new one and back, whichever broker is upgraded first.
    // The last upgrade is taken back when it is half done.
    for upgraded in [&[0, 1][..], &[1, 0], &[1]] {
        let scratch = Scratch::new();
        let mut servers = pair(&released, &scratch);
        let queue = Queue::on(&servers.each_ref().map(Server::bootstrap).join(","), TOPIC, 1, &[], &[]);
        let brokers = &queue.brokers;
        let mut members = Vec::from_iter((0..GROUPS).flat_map(|number| {
            [
                Member::classic(brokers, &format!("classic-{number}")),
                Member::consumer(&format!("consumer-{number}")),
                Member::Share(join_request(&format!("share-{number}"), TOPIC)),
                Member::streams(brokers, &format!("streams-{number}")),
            ]
        }));
        let mut rounds = 0..;
        let mut next_round = || commit_round(brokers, &mut members, rounds.next().expect("endless"));
        let finish_job = |offset: i64| {
            queue.produce(offset..offset + 1);
            let mut worker = queue.join();
            assert_eq!(worker.acquire(1), attempt([offset], 1));
            worker.acknowledge(&[ack(offset..=offset, ACCEPT)]);
            queue.wait_until_finished(offset + 1);
        };
        finish_job(0);
        next_round();
        for ((index, program), job) in upgrade_and_downgrade(&released, upgraded).into_iter().zip(1..) {
            assert_eq!(servers[index].stop(), Some(0));
            // The first server has the only coordinator.
            if index > 0 {
                next_round();
            }
            servers[index].binary = program;
            servers[index].restart();
            eventually("each broker knows both", || {
                servers
                    .iter()
                    .all(|one| Client::connect(one).call(12, &MetadataRequest::default()).brokers.len() == 2)
            });
            finish_job(job);
            next_round();
        }
    }
}
