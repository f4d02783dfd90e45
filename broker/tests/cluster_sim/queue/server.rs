//! The calls that a broker's tasks and its members' requests make into `SharePartitionManager`.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_broker::partition::Partition;
use loggos_broker::partition::remote_log::cold::ColdReads;
use loggos_broker::share_delivery::dead_letter_batch::{LetterBatch, LetterLimits};
use loggos_broker::share_delivery::{
    ClaimReceivers, LockWrite, ShareDelivery, ShareFetchBudget, SharePartitionClaim, SharePartitionManager,
    ShareSessionGuard, retention_holds,
};
use loggos_broker::transaction::PeerError;
use loggos_protocol::ids::{BrokerId, PartitionId, ProducerId, Sequence, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_registry::Op;
use loggos_share::{Acknowledgements, NodeStat, Tally, Write};
use loggos_store_sim::MemoryStore;
use loggos_tier::History;
use rand::RngExt;

use super::books::raw;
use super::order::records_of;
use super::{ORDERED_LOCK_MS, Queue};
use crate::clients::consume;
use crate::invariant::ensure;
use crate::process::Process;
use crate::registry::TOPIC_ID;
use crate::world::{Address, PARTITIONS};

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

pub struct Server {
    pub address: Address,
    shares: Arc<SharePartitionManager>,
    inbox: ClaimReceivers,
    members: [Option<Member>; 2],
    /// The batches that wait for a write, at most one of each claim.
    letters: Vec<(Arc<SharePartitionClaim>, LetterBatch, u64)>,
}

struct Member {
    connection: ShareSessionGuard,
    /// Each record's partition and offset, and the end of its lock in a group with order.
    held: Vec<(PartitionId, i64, i64)>,
    responses: Vec<Response>,
}

/// The records of a fetch, which may have to wait for the write of their locks.
struct Response {
    partition: PartitionId,
    delivery: ShareDelivery,
    write: Option<LockWrite>,
    locked_at: i64,
}

pub struct InFlight {
    from: Address,
    claim: Arc<SharePartitionClaim>,
    write: Write,
    /// A first write's check of the partition's state.
    leadership: Option<Op>,
    /// The losses that its broker had counted when it sent it.
    counted: u64,
}

impl Server {
    pub fn new(process: &Process) -> Self {
        let cold =
            ColdReads::new(Arc::new(History::new(Arc::new(MemoryStore::default()))), process.table.dir());
        let (shares, inbox) = SharePartitionManager::new(Arc::clone(&process.table), cold, Arc::default());
        Self { address: process.address, shares, inbox, members: [None, None], letters: Vec::new() }
    }
}

impl Queue {
    pub fn serve(&mut self, server: &mut Server) {
        let (broker, shares) = (server.address.broker, Arc::clone(&server.shares));
        let partitions = self.world.process(broker).partitions();
        for partition in partitions.iter().filter(|partition| partition.leads()) {
            self.read_records(partition);
            if self.world.rng.random_bool(0.1) {
                self.refresh_holds(broker, partition);
                self.expire(partition);
            }
        }
        server.members.iter_mut().for_each(|member| self.work(broker, &shares, &partitions, member));
        self.send_letters(server);
        for id in PARTITIONS {
            shares.visit(&(self.group.clone(), (TOPIC_ID, id)), &mut |claim| {
                self.prepare_letters(server, claim)
            });
        }
        if !self.world.reaches_coordinator(broker) {
            return;
        }
        if self.world.rng.random_bool(0.2) {
            for partition in shares.take_unswept() {
                shares.sweep(&self.group, &partition, &self.books[&partition.id()].stored());
            }
        }
        while let Ok(claim) = server.inbox.loads.try_recv() {
            let books = &self.books[&claim.partition.id()];
            let node = NodeStat { version: books.version, has_base: books.base.is_some() };
            shares.activate(&claim, Some(books.stored()), node, String::new());
        }
        self.send_writes(server);
    }

    /// A clean stop closes the connections while the broker still leads and writes.
    pub fn stop(&mut self, server: &mut Server) {
        server.shares.begin_shutdown();
        server.members = [None, None];
        self.apply_writes();
        self.send_writes(server);
        self.world.shut_down(server.address.broker, 50);
        self.seen.insert("stopped");
    }

    fn read_records(&mut self, partition: &Partition) {
        let books = self.books.get_mut(&partition.id()).unwrap();
        while let from = books.read_end.max(partition.log_start())
            && let Ok(read) = consume(partition, from, 4096, false)
            && read.next > from
        {
            books.records.extend(read.records.into_iter().map(|record| (record.offset.raw(), record.value)));
            books.read_end = read.next;
        }
    }

    /// The group's state is always readable, and the disk never counts as filling.
    fn refresh_holds(&self, broker: BrokerId, partition: &Partition) {
        let table = &self.world.running[&broker].table;
        let config = self.world.registry.view.group_config(&self.group, &table.configs());
        let id = partition.id();
        let local = BTreeMap::from([(TOPIC_ID, vec![id])]);
        if retention_holds::held_partitions(&config, table, &local).is_empty() {
            return;
        }

        let key = (TOPIC_ID, id);
        let states = BTreeMap::from([(key, Ok(Some(self.books[&id].stored())))]);
        let hold = retention_holds::hold_on(key, &self.group, &config, Some(&states), false);
        partition.retention.set_holds(Vec::from_iter(hold));
    }

    fn expire(&mut self, partition: &Partition) {
        let history = self.world.histories.get_mut(&partition.id()).unwrap();
        let (before, start) = (partition.log_start(), self.books[&partition.id()].stored().start());
        partition.retention.expire();
        let after = partition.log_start();
        ensure!(HeldRecordsStay, !self.is_held || after <= before.max(start), "{after} is beyond {start}");
        // It may take effect although it has failed.
        let has_failed = partition.log().failure().is_some();
        history.deleted_end =
            history.deleted_end.max(if has_failed { partition.high_watermark() } else { after });
    }

    /// A member crashes, or acknowledges some of its records and fetches more.
    fn work(
        &mut self,
        broker: BrokerId,
        shares: &Arc<SharePartitionManager>,
        partitions: &[Arc<Partition>],
        slot: &mut Option<Member>,
    ) {
        if !self.has_members || self.world.rng.random_bool(0.01) {
            for (id, offset, _) in slot.take().map(|member| member.held).unwrap_or_default() {
                *self.books.get_mut(&id).unwrap().failures.entry(offset).or_default() += 1;
            }
            return;
        }
        let member = slot.get_or_insert_with(|| {
            let connection =
                shares.open_session(self.group.clone(), self.world.next_serial().to_string().into()).unwrap();
            let keys = PARTITIONS.into_iter().map(|id| (TOPIC_ID, id));
            shares.update_session(&connection.session, keys, std::iter::empty()).unwrap();
            Member { connection, held: Vec::new(), responses: Vec::new() }
        });
        let discards =
            self.world.registry.view.group_configs[&self.group]["errors.deadletterqueue.topic.name"]
                .is_empty();
        for partition in partitions {
            let Member { connection, held, responses } = member;
            let (id, books) = (partition.id(), self.books.get_mut(&partition.id()).unwrap());
            for (_, offset, deadline) in
                Vec::from_iter(held.extract_if(.., |(of, ..)| *of == id && self.world.rng.random_bool(0.3)))
            {
                books.order.iter_mut().for_each(|order| order.end_job(offset, deadline));
                let kind = self.world.any(&[ACCEPT, ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT]);
                let parsed = Acknowledgements::parse([(offset, offset, &[kind][..])], false).unwrap();
                let claim = shares.existing_claim(&self.group, partition);
                if claim.is_ok_and(|claim| claim.acknowledge(&connection.session.member, &parsed).is_ok()) {
                    books.explained.extend((kind == ACCEPT || kind == REJECT && discards).then_some(offset));
                    *books.failures.entry(offset).or_default() += u16::from(kind != ACCEPT);
                }
            }
            let mut budget =
                ShareFetchBudget::new(self.world.rng.random_range(1..8), 0, self.world.rng.random(), 4096);
            let delivery = self.runtime.block_on(shares.acquire(&connection.session, partition, &mut budget));
            let delivery = delivery.unwrap_or_default();
            let write = delivery.store_locks(&connection.session).expect("the member holds the records");
            responses.push(Response { partition: id, delivery, write, locked_at: self.world.now });
            self.respond(broker, member);
        }
    }

    /// Gives a member the records whose locks are stored, unless that has taken too long.
    fn respond(&mut self, broker: BrokerId, member: &mut Member) {
        for mut response in std::mem::take(&mut member.responses) {
            let is_late = self.world.now - response.locked_at > ORDERED_LOCK_MS / 4;
            let is_durable = |write: &LockWrite| write.claim.durable().map(|last| last >= write.sequence);
            match response.write.as_ref().map_or(Ok(true), is_durable) {
                Ok(true) if !is_late => {
                    let deadline = response.locked_at + ORDERED_LOCK_MS;
                    let offsets = response.delivery.acquired.iter().flat_map(|range| raw(&range.offsets));
                    let offsets = Vec::from_iter(offsets);
                    self.check_response(broker, &response, &offsets);
                    member
                        .held
                        .extend(offsets.into_iter().map(|offset| (response.partition, offset, deadline)));
                }
                Ok(false) if !is_late => member.responses.push(response),
                _ => response.delivery.take_back(&member.connection.session),
            }
        }
    }

    /// Checks the promises of the order by key.
    fn check_response(&mut self, broker: BrokerId, response: &Response, acquired: &[i64]) {
        let books = self.books.get_mut(&response.partition).unwrap();
        let Some(order) = &mut books.order else { return };
        // A batch that can't be read is sent whole, or not at all.
        if self.world.faults.disk_faults.contains_key(&broker) {
            return;
        }
        let Some(records) = records_of(&response.delivery) else { return };

        let sent = Vec::from_iter(records.iter().map(|record| record.offset.raw()));
        let lacks = |offset: &i64| books.records.contains_key(offset) && !sent.contains(offset);
        ensure!(AcquiredRecordsAreSent, !acquired.iter().any(lacks), "{sent:?} for {acquired:?}");
        let is_exact = sent.iter().all(|offset| acquired.contains(offset));
        ensure!(OnlyAcquiredRecordsAreSent, is_exact, "{sent:?} for {acquired:?}");
        if response.delivery.records.iter().any(|part| matches!(part, Part::Bytes(_))) {
            self.seen.insert("excerpt");
        }

        let deleted_end = self.world.histories[&response.partition].deleted_end.raw();
        for record in &records {
            order.begin_job(record, self.world.now, response.locked_at + ORDERED_LOCK_MS, deleted_end);
        }
    }

    fn prepare_letters(&mut self, server: &mut Server, claim: &Arc<SharePartitionClaim>) {
        if server.letters.iter().any(|(own, ..)| Arc::ptr_eq(own, claim)) {
            return;
        }
        let batch_bytes = self.world.rng.random_range(500..4000);
        let limits = LetterLimits { max_bytes: 4000, compression: None };
        let Ok(Some(mut letters)) = server.shares.build_letters(claim, batch_bytes, limits) else { return };
        let new = (ProducerId::new(self.world.next_serial() as i64), Sequence::new(0));
        let (producer_id, sequence) = letters.take_producer(claim).unwrap_or(new);
        if let Some(write) = letters.prepare(claim, producer_id, sequence) {
            server.letters.push((Arc::clone(claim), letters, write));
        }
    }

    /// Sends the batches that are stored, also those of a replaced leader. Some responses are lost.
    fn send_letters(&mut self, server: &mut Server) {
        let target = TopicName::new("dlq");
        for (claim, letters, write) in std::mem::take(&mut server.letters) {
            match claim.durable() {
                Ok(durable) if durable < write => server.letters.push((claim, letters, write)),
                Ok(_) if self.has_target => {
                    if !self.books.get_mut(&claim.partition.id()).unwrap().append_letters(&letters.batch) {
                        self.seen.insert("repeated");
                    }
                    let has_response = self.world.rng.random_bool(0.7);
                    let produced = if has_response { Ok(()) } else { Err(PeerError::NoResponse) };
                    let _ = letters.conclude(&claim, &target, produced);
                }
                Ok(_) => {
                    let rejection = PeerError::Rejected(ErrorCode::NOT_ENOUGH_REPLICAS);
                    let _ = letters.conclude(&claim, &target, Err(rejection));
                }
                Err(_) => {}
            }
        }
    }

    fn send_writes(&mut self, server: &mut Server) {
        while let Ok(claim) = server.inbox.writes.try_recv() {
            let Some((write, _)) = claim.take_write() else { continue };
            let mut total = Tally::default();
            server
                .shares
                .totals()
                .iter()
                .flat_map(|(_, topics)| topics.values())
                .for_each(|tally| total.add(tally));
            let counts = [
                ("accepted", total.accepted),
                ("dead-lettered", total.dead_lettered),
                ("dropped", total.dropped),
                ("expired", total.expired),
            ];
            self.seen.extend(counts.into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name));
            let leadership = claim.leadership_check(&write);
            self.writes.push(InFlight {
                from: server.address,
                claim,
                write,
                leadership,
                counted: total.lost(),
            });
        }
    }

    /// The registry takes some of the writes, in the order in which they were sent.
    pub fn apply_writes(&mut self) {
        while self.world.faults.has_quorum && !self.writes.is_empty() && self.world.rng.random_bool(0.8) {
            let InFlight { from, claim, write, leadership, counted } = self.writes.remove(0);
            let (id, books) = (claim.partition.id(), self.books.get_mut(&claim.partition.id()).unwrap());
            let is_deposed = leadership.is_some_and(|check| !self.world.registry.passes(id, &check));
            if is_deposed || write.version != books.version || self.world.rng.random_bool(0.005) {
                claim.end(ErrorCode::NOT_LEADER_OR_FOLLOWER);
                self.seen.insert("fenced");
                continue;
            }
            let lost = self.lost.entry(from.incarnation).or_default();
            *lost += books.apply(&write);
            self.world.trace(format_args!("{from:?} stores {id}: {:?}", books.stored()));
            ensure!(
                LossesAreCounted,
                *lost <= counted,
                "{from:?} has lost {lost} records, and counted {counted}"
            );
            claim.written(write.sequence);
        }
    }
}
