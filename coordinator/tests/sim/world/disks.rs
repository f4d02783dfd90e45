//! Writes, snapshots and received chunks on their way to the disks.
//!
//! A full disk behaves as the real ledger does on ENOSPC. Promises overwrite an existing block. Votes
//! continue in the journal's current file; if the next one can't be created, they silently wait for space.
//! Snapshots and their chunks fail, and nothing is released, because recording that needs a new file too.

use loggos_coordinator::paxos::ballot::{Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::event::PaxosEvent;
use loggos_coordinator::paxos::message::{Envelope, PaxosMessage};
use rand::RngExt;

use super::{Chunk, SimEvent, Step, World};
use crate::coverage::Seen;
use crate::disk::Blob;

impl World {
    pub(super) fn begin_group(&mut self, id: ServerId) {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id) else { return };
        let Some(incarnation) = server.process.as_ref().map(|process| process.incarnation) else { return };
        if !server.disk.begin_group() {
            return;
        }
        let (least, most) = self.plan.disk;
        let mut time = self.rng.random_range(least..=most);
        if server.slow_until > now {
            time += self.rng.random_range(0..1_500_000);
        }
        if server.is_full(now) {
            match server.groups_left.checked_sub(1) {
                Some(left) => server.groups_left = left,
                None => {
                    time += server.full_until - now;
                    self.judge.coverage.count(Seen::VotesWithoutSpace);
                }
            }
        }
        self.after(time, SimEvent::DiskDone(id, incarnation));
    }

    pub(super) fn disk_done(&mut self, id: ServerId, incarnation: Incarnation) -> Step {
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.runs_as(incarnation)) else {
            return Ok(());
        };
        if std::mem::take(&mut server.fail_next_write) {
            self.judge.coverage.count(Seen::FailedWrite);
            self.kill(id)?;
            let later = self.rng.random_range(100_000..2_000_000);
            self.after(later, SimEvent::Restart(id));
            return Ok(());
        }
        let group = server.disk.finish_group();
        let last = group.last().map(|write| write.ticket);
        for write in &group {
            self.judge.durable(id, write)?;
        }
        self.begin_group(id);
        match last {
            Some(ticket) => self.run_server(id, PaxosEvent::Persisted(ticket)),
            None => Ok(()),
        }
    }

    pub(super) fn snapshot_done(
        &mut self,
        id: ServerId,
        incarnation: Incarnation,
        slot: Slot,
        blob: Blob,
    ) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.runs_as(incarnation)) else {
            return Ok(());
        };
        if server.is_full(now) {
            self.judge.coverage.count(Seen::SnapshotWithoutSpace);
            return self.run_server(id, PaxosEvent::SnapshotNotStored { slot });
        }
        let bytes = blob.encode().len() as u64;
        server.disk.write_snapshot(slot, blob);
        self.judge.coverage.count(Seen::SnapshotTaken);
        self.run_server(id, PaxosEvent::SnapshotStored { slot, bytes })
    }

    pub(super) fn send_chunk(&mut self, id: ServerId, mut envelope: Envelope) {
        let PaxosMessage::SnapChunk { slot, offset, total, bytes } = &mut envelope.message else { return };
        let Some(blob) = self.servers.get(&id).and_then(|server| server.disk.snapshot_at(*slot)) else {
            *bytes = bytes::Bytes::new();
            return self.send(envelope);
        };
        let whole = blob.encode();
        let from = usize::try_from(*offset).unwrap_or(usize::MAX).min(whole.len());
        let to = (from + self.plan.chunk).min(whole.len());
        (*total, *bytes) = (whole.len() as u64, bytes::Bytes::copy_from_slice(&whole[from..to]));
        self.send(envelope);
    }

    pub(super) fn chunk_done(&mut self, id: ServerId, incarnation: Incarnation, chunk: &Chunk) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.runs_as(incarnation)) else {
            return Ok(());
        };
        let slot = chunk.slot;
        if server.is_full(now) {
            self.judge.coverage.count(Seen::PieceWithoutSpace);
            return self.run_server(id, PaxosEvent::SnapshotBroken { slot });
        }
        let event = match server.disk.receive(slot, chunk.offset, chunk.total, &chunk.bytes) {
            // A download is so short that crashes at random times hardly ever meet one.
            Err(_) if self.failing && slot.raw().is_multiple_of(16) => return self.crash(id),
            Err(offset) => PaxosEvent::SnapshotChunkStored { slot, offset },
            Ok(mut whole) => {
                if self.failing && self.rng.random_bool(0.05) {
                    let at = self.rng.random_range(0..whole.len());
                    whole[at] ^= 1;
                }
                match Blob::decode(&whole) {
                    None => {
                        self.judge.coverage.count(Seen::SnapshotBroken);
                        PaxosEvent::SnapshotBroken { slot }
                    }
                    Some(blob) => {
                        let head = blob.head.clone();
                        server.disk.write_snapshot(slot, blob);
                        PaxosEvent::SnapshotReceived { slot, bytes: whole.len() as u64, head }
                    }
                }
            }
        };
        self.run_server(id, event)
    }
}
