//! A member that behaves as a client does: it sends heartbeats, reads its assignment and follows leaders.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::share_fetch_request::ForgottenTopic;

use super::membership::Membership;
use super::session::{Acks, Fetched, Limits, Session};
use crate::brokers::{Brokers, Topic};

/// The pause after an error.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// A consumer of one topic. It survives any failure of the cluster. Dropping it is a crash.
pub struct Consumer {
    /// Its heartbeats.
    pub membership: Membership,
    /// The limits of its fetches.
    pub limits: Limits,
    metadata: Option<Topic>,
    /// Whether an error has shown that the metadata is out of date.
    is_stale: bool,
    /// Each broker's session, with the partitions in it.
    sessions: BTreeMap<SocketAddr, (Session, BTreeSet<i32>)>,
}

impl Consumer {
    /// One that joins with its first poll.
    pub fn new(brokers: &Brokers, group: &str, topic: &str, limits: Limits) -> Self {
        let membership = Membership::new(brokers, group, topic);
        Self { membership, limits, metadata: None, is_stale: true, sessions: BTreeMap::new() }
    }

    /// Fetches from all its leaders at once. An acknowledgement is confirmed only if its partition is in
    /// the result, without an error of the acknowledgements.
    pub fn poll(&mut self, mut acks: Acks) -> Vec<Fetched> {
        if Instant::now() >= self.membership.due {
            self.membership.heartbeat();
        }
        self.refresh();
        for partition in &self.membership.assigned {
            acks.entry(*partition).or_default();
        }
        let mut sent = Vec::new();
        for (leader, mut acks) in self.by_leader(acks) {
            let limits = self.limits;
            let Some((session, known)) = self.session(leader) else { continue };
            // What a lost session has acquired is released already.
            if session.epoch == 0 {
                acks.retain(|_, acks| acks.is_empty());
            }
            let mut request = session.fetch_request(limits, &acks);
            let forgotten: Vec<i32> = known.iter().copied().filter(|old| !acks.contains_key(old)).collect();
            if !forgotten.is_empty() {
                let topic = ForgottenTopic::default().with_topic_id(session.topic.raw());
                request.forgotten_topics_data.push(topic.with_partitions(forgotten));
            }
            *known = acks.into_keys().collect();
            match session.client.send(session.version, &request) {
                Ok(()) => sent.push(leader),
                Err(_) => self.lose(leader),
            }
        }
        let mut all = Vec::new();
        for leader in &sent {
            match self.sessions.get_mut(leader).map(|(session, _)| session.receive_fetch()) {
                Some(Ok(Ok(fetched))) => all.extend(fetched),
                _ => self.lose(*leader),
            }
        }
        self.is_stale |= all.iter().any(|fetched| !fetched.error.is_none());
        if self.is_stale || sent.is_empty() {
            std::thread::sleep(RETRY_BACKOFF);
        }
        all
    }

    /// Sends a ShareAcknowledge to each leader in turn, and returns the partitions that were confirmed.
    pub fn acknowledge(&mut self, acks: Acks) -> Vec<i32> {
        self.refresh();
        let mut confirmed = Vec::new();
        for (leader, acks) in self.by_leader(acks) {
            let Some((session, _)) = self.sessions.get_mut(&leader) else { continue };
            match session.acknowledge(&session.acknowledge_request(&acks)) {
                Ok(Ok(mut codes)) => {
                    codes.retain(|_, code| *code == ErrorCode::NONE);
                    confirmed.extend(codes.into_keys());
                }
                _ => self.lose(leader),
            }
        }
        confirmed
    }

    fn refresh(&mut self) {
        if std::mem::take(&mut self.is_stale) {
            self.metadata = self.membership.brokers.topic(&self.membership.topic);
        }
    }

    fn by_leader(&mut self, acks: Acks) -> BTreeMap<SocketAddr, Acks> {
        let mut split = BTreeMap::<SocketAddr, Acks>::new();
        for (partition, acks) in acks {
            match self.metadata.as_ref().and_then(|topic| *topic.leaders.get(partition as usize)?) {
                Some(leader) => drop(split.entry(leader).or_default().insert(partition, acks)),
                None => self.is_stale = true,
            }
        }
        split
    }

    fn session(&mut self, leader: SocketAddr) -> Option<&mut (Session, BTreeSet<i32>)> {
        let Membership { brokers, group, id, .. } = &self.membership;
        match self.sessions.entry(leader) {
            Entry::Occupied(open) => Some(open.into_mut()),
            Entry::Vacant(missing) => {
                let topic = self.metadata.as_ref()?.id;
                let Ok(client) = brokers.connect(leader) else {
                    self.is_stale = true;
                    return None;
                };
                Some(missing.insert((Session::new(client, group, id, topic), BTreeSet::new())))
            }
        }
    }

    fn lose(&mut self, leader: SocketAddr) {
        self.sessions.remove(&leader);
        self.is_stale = true;
    }
}
