//! Snapshots: taking one, releasing the log that it covers, and sending one to a server that is too far
//! behind to catch up from the log. The engine never holds a whole snapshot in memory.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{PaxosEngine, Step, StepResult};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::codec::{decode_history, encode_history};
use crate::paxos::event::{PaxosAction, SnapshotMeta};
use crate::paxos::message::PaxosMessage;
use crate::paxos::monotonic_time::MonotonicTime;

/// How many snapshots are kept available to peers. A peer may still be fetching a snapshot when the next is
/// stored.
const OFFERED: usize = 3;
/// The timeout of a chunk, in multiples of `PaxosOptions::resend`.
const TIMEOUT_RESENDS: u32 = 4;
/// How often a chunk is retried before the download is abandoned.
const TRIES_LIMIT: u32 = 10;

/// The snapshots on this server's disk that peers may fetch, the newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StoredSnapshots {
    snapshots: VecDeque<SnapshotMeta>,
}

impl StoredSnapshots {
    /// Starts with the snapshot that was loaded, if any.
    pub fn new(loaded: Option<SnapshotMeta>) -> Self {
        Self { snapshots: loaded.into_iter().collect() }
    }

    fn push(&mut self, meta: SnapshotMeta) {
        if self.snapshots.back().is_none_or(|newest| newest.slot < meta.slot) {
            self.snapshots.push_back(meta);
        }
        if self.snapshots.len() > OFFERED {
            self.snapshots.pop_front();
        }
        debug_assert!(self.snapshots.iter().is_sorted_by(|a, b| a.slot < b.slot), "the newest is offered");
    }

    fn newest(&self) -> Option<SnapshotMeta> {
        self.snapshots.back().copied()
    }

    fn find(&self, slot: Slot) -> Option<SnapshotMeta> {
        self.snapshots.iter().find(|meta| meta.slot == slot).copied()
    }
}

/// A snapshot being received.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SnapshotDownload {
    source: ServerId,
    slot: Slot,
    offset: u64,
    sent: MonotonicTime,
    tries: u32,
    /// Whether a received chunk is being written to disk.
    storing: bool,
}

/// The bytes at `offset` in the snapshot of `slot`, which has `total` bytes.
pub(super) struct PeerSnapshotChunk {
    pub slot: Slot,
    pub offset: u64,
    pub total: u64,
    pub bytes: Bytes,
}

impl PaxosEngine {
    /// Requests a snapshot of the current state.
    pub(super) fn take_snapshot(&mut self, step: &mut Step<'_>) {
        let slot = self.learner.chosen_upto();
        let mut configs = self.configs.clone();
        configs.prune_below(slot);
        step.act(PaxosAction::TakeSnapshot { slot, head: encode_history(&configs) });
    }

    /// A snapshot is durable and verified. Lets the log that it covers be deleted, except for the last slots,
    /// which are kept for servers that lag a little.
    pub(super) fn snapshot_stored(&mut self, step: &mut Step<'_>, slot: Slot, bytes: u64) {
        let meta = SnapshotMeta { slot, bytes };
        if slot <= self.learner.chosen_upto() {
            self.stored.push(meta);
        }

        if let Some(upto) = self.learner.snapshot_stored(meta, &self.options) {
            assert!(upto <= slot, "I17: only slots that a snapshot covers are released");
            self.configs.prune_below(upto);
            step.act(PaxosAction::Release { upto });
        }
        self.repair_snapshot_done(step, Some(slot));
    }

    /// Offers the newest snapshot to a server that needs slots which have left the log.
    pub(super) fn offer_snapshot(&mut self, step: &mut Step<'_>, to: ServerId) {
        if let Some(SnapshotMeta { slot, bytes }) = self.stored.newest() {
            self.addressing.send(step.actions, to, PaxosMessage::SnapOffer { slot, bytes });
        }
    }

    pub(super) fn on_snap_offer(&mut self, step: &mut Step<'_>, from: ServerId, slot: Slot) {
        let leads = self.is_leader();
        let busy = self.download.as_ref().is_some_and(|download| {
            // Ignore the offer while a download runs. The exception is a newer snapshot from the same server,
            // which offers that when it has deleted the snapshot being downloaded.
            download.source != from || download.slot >= slot || download.storing
        });
        if leads || busy || self.is_witness() || slot <= self.learner.chosen_upto() {
            return;
        }

        self.fetch = None;
        self.download = Some(SnapshotDownload {
            source: from,
            slot,
            offset: 0,
            sent: step.at(),
            tries: 0,
            storing: false,
        });
        self.request_chunk(step);
    }

    fn request_chunk(&self, step: &mut Step<'_>) {
        if let Some(SnapshotDownload { source, slot, offset, .. }) = self.download {
            self.addressing.send(step.actions, source, PaxosMessage::SnapFetch { slot, offset });
        }
    }

    pub(super) fn on_snap_fetch(&mut self, step: &mut Step<'_>, from: ServerId, slot: Slot, offset: u64) {
        match self.stored.find(slot) {
            Some(meta) => {
                let chunk = PaxosMessage::SnapChunk { slot, offset, total: meta.bytes, bytes: Bytes::new() };
                step.act(PaxosAction::SendSnapshotChunk { envelope: self.addressing.envelope(from, chunk) });
            }
            None => self.offer_snapshot(step, from),
        }
    }

    pub(super) fn on_snap_chunk(&mut self, step: &mut Step<'_>, from: ServerId, chunk: PeerSnapshotChunk) {
        let PeerSnapshotChunk { slot, offset, total, bytes } = chunk;
        let awaited = self.download.as_mut().filter(|download| {
            (download.source, download.slot, download.offset) == (from, slot, offset) && !download.storing
        });
        let Some(download) = awaited else { return };
        if bytes.is_empty() {
            // An empty chunk means that the sender has deleted the snapshot, so abandon the download.
            self.download = None;
            return;
        }

        download.storing = true;
        step.act(PaxosAction::StoreSnapshotChunk { slot, offset, total, bytes });
    }

    pub(super) fn chunk_stored(&mut self, step: &mut Step<'_>, slot: Slot, offset: u64) {
        if let Some(download) = self.download.as_mut().filter(|download| download.slot == slot) {
            download.offset = offset;
            download.storing = false;
            download.sent = step.at();
            download.tries = 0;
            self.request_chunk(step);
        }
    }

    /// Handles a downloaded snapshot that is corrupt or couldn't be stored. The download restarts from offset
    /// 0, but only after the chunk timeout, because a full disk would reject the same bytes as fast as they
    /// come.
    pub(super) fn snapshot_broken(&mut self, step: &Step<'_>, slot: Slot) {
        if let Some(download) = self.download.as_mut().filter(|download| download.slot == slot) {
            download.offset = 0;
            download.storing = false;
            download.sent = step.at();
        }
    }

    /// Installs a received snapshot, which is complete and durable.
    ///
    /// Deleting the log up to `slot` is safe: the snapshot holds only chosen values, and reaches beyond this
    /// server's commit index. The promise and the votes for later slots are kept.
    pub(super) fn snapshot_received(
        &mut self,
        step: &mut Step<'_>,
        slot: Slot,
        bytes: u64,
        head: Bytes,
    ) -> StepResult {
        let leads = self.is_leader();
        self.download = None;
        if leads || slot <= self.learner.chosen_upto() {
            return Ok(());
        }

        // A snapshot whose membership history is unreadable is ignored. The leader's next message restarts
        // the catch-up.
        let Ok(configs) = decode_history(head, self.options.alpha) else { return Ok(()) };

        self.step_down(step);
        self.configs = configs;
        self.addressing.config_slot = self.configs.latest().0;
        let meta = SnapshotMeta { slot, bytes };
        self.learner.restored(meta);
        self.acceptor.chosen(slot, &self.configs);
        self.stored = StoredSnapshots::new(Some(meta));
        self.repair_snapshot_done(step, Some(slot));

        step.act(PaxosAction::Restore { slot });
        step.act(PaxosAction::Release { upto: slot });
        self.release_reads(step, slot);
        self.deliver(step)?;
        self.report_peers(step);
        self.confirm(step)
    }

    /// Requests an overdue chunk again, since the chunk may be lost, or its sender dead.
    pub(super) fn retry_chunk(&mut self, step: &mut Step<'_>) {
        if self.download_deadline() > step.at() {
            return;
        }

        let Some(download) = &mut self.download else { return };
        download.tries += 1;
        download.sent = step.at();
        if download.tries > TRIES_LIMIT {
            self.download = None;
        } else {
            self.request_chunk(step);
        }
    }

    pub(super) fn download_deadline(&self) -> MonotonicTime {
        match &self.download {
            Some(download) if !download.storing => {
                download.sent.after(self.options.resend * TIMEOUT_RESENDS).max(self.receiving_until())
            }
            _ => MonotonicTime::NEVER,
        }
    }
}
