//! The model of a KIP-848 coordinator. A partition moves once its owner has released it or is fenced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::kafka::messages::ConsumerGroupHeartbeatRequest;
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use tokio::time::Instant;

use super::log::Key;
use super::oracle::{Invariant, Oracle};

pub const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug)]
struct Member {
    epoch: i32,
    /// A member whose response was lost still has this one.
    previous_epoch: i32,
    assigned: BTreeSet<Key>,
    revoking: BTreeSet<Key>,
    expires_at: Instant,
    release_by: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct Group {
    /// By client id, because member ids are not seeded.
    members: BTreeMap<String, Member>,
    /// Shifts the assignment.
    pub rotation: usize,
    /// Each partition's offset and leader epoch.
    pub offsets: BTreeMap<i32, (i64, i32)>,
    pub metadata: BTreeMap<i32, Option<StrBytes>>,
}

impl Group {
    fn expire(&mut self) {
        let now = Instant::now();
        self.members
            .retain(|_, member| now < member.expires_at && member.release_by.is_none_or(|at| now < at));
    }

    pub fn owner(&mut self, key: &Key) -> Option<&str> {
        self.expire();
        let found = self
            .members
            .iter()
            .find(|(_, member)| member.assigned.contains(key) || member.revoking.contains(key));
        found.map(|(client, _)| client.as_str())
    }

    pub fn check(&mut self, client: &str, epoch: i32) -> ErrorCode {
        self.expire();
        match self.members.get(client) {
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.epoch != epoch => ErrorCode::STALE_MEMBER_EPOCH,
            Some(_) => ErrorCode::NONE,
        }
    }

    /// Returns the member's epoch and assignment.
    pub fn heartbeat(
        &mut self,
        client: &str,
        request: &ConsumerGroupHeartbeatRequest,
        partitions: &[Key],
        oracle: &mut Oracle,
    ) -> Result<(i32, BTreeSet<Key>), ErrorCode> {
        self.expire();
        let now = Instant::now();
        let known = self.members.remove(client);
        let mut member = match request.member_epoch {
            ..0 => return Ok((request.member_epoch, BTreeSet::new())),
            0 => {
                // It has given up whatever it is still processing.
                oracle.processing.remove(client);
                let (assigned, revoking, release_by) = Default::default();
                Member { epoch: 1, previous_epoch: 0, assigned, revoking, expires_at: now, release_by }
            }
            _ => known.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?,
        };
        let topics = request.topic_partitions.iter().flatten();
        let owned =
            topics.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index))).collect();
        let has_missed_response =
            request.member_epoch == member.previous_epoch && member.assigned.is_superset(&owned);
        if request.member_epoch != member.epoch && !has_missed_response {
            self.members.insert(client.to_owned(), member);
            return Err(ErrorCode::FENCED_MEMBER_EPOCH);
        }
        if member.revoking.is_disjoint(&owned) {
            let is_idle = oracle.processing.get(client).is_none_or(|busy| busy.is_disjoint(&member.revoking));
            oracle
                .require(is_idle, Invariant::OneOwner, || format!("{client} releases what it is processing"));
            let rank = self.members.keys().filter(|other| other.as_str() < client).count();
            let count = self.members.len() + 1;
            let mut target = BTreeSet::from_iter(partitions.iter().copied());
            target
                .retain(|key| (key.1 as usize + self.rotation) % count == rank && self.owner(key).is_none());
            member.revoking = &member.assigned - &target;
            member.release_by = None;
            if !member.revoking.is_empty() {
                member.assigned = &member.assigned & &target;
                member.release_by = Some(now + Duration::from_millis(request.rebalance_timeout_ms as u64));
            } else if member.assigned != target {
                member.previous_epoch = member.epoch;
                member.epoch += 1;
                member.assigned = target;
            }
        }
        member.expires_at = now + SESSION_TIMEOUT;
        let response = (member.epoch, member.assigned.clone());
        self.members.insert(client.to_owned(), member);
        Ok(response)
    }
}
