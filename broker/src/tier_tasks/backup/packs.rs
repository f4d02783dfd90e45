//! A broker's share of a backup snapshot: uploads the untiered records of the partitions that the broker
//! leads, and reports them in a registry node.
//!
//! A *round* takes a snapshot of the cluster. A partition's *tail* is its committed records that are not
//! tiered yet, and a *pack* is an object with pieces of many tails. A report is written only after its packs
//! are stored. A partition or a whole report may be left out: the controller then marks the snapshot as
//! inexact.

use std::time::{Duration, Instant};

use loggos_protocol::ids::Offset;
use loggos_tier::catalog::{self, Round};
use loggos_tier::pack::{self, PackName, Packer};
use loggos_tier::round::{PartitionKey, Report};

use super::{BackupError, BackupTasks, is_tiered};
use crate::metadata::ClusterView;

/// How long this broker's share of a backup snapshot waits for a newly elected leader to become ready.
const READY_DEADLINE: Duration = Duration::from_secs(2);
const READY_POLL: Duration = Duration::from_millis(50);
/// After this time, a broker uploads no more records for the current snapshot. The remaining partitions are
/// reported as in the previous snapshot, so that this snapshot is written and keeps the progress so far.
const PACKING_MAX: Duration = Duration::from_secs(20);
/// The largest report (a broker's list of what it has uploaded for a snapshot) that is stored in a registry
/// node. A larger report is uploaded to the object store instead.
const NODE_BYTES_MAX: usize = 128 << 10;

impl BackupTasks {
    pub(super) async fn pack_for_rounds(&self) {
        let mut seen = self.seen.subscribe();
        let mut last = None;
        while seen.changed().await.is_ok() {
            let round = seen.borrow_and_update().round;
            if !round.is_packing || last == Some(round.id) {
                continue;
            }
            last = Some(round.id);

            let failed = |error: BackupError| Report {
                obstacle: Some(error.to_string()),
                is_store_full: error.is_store_full(),
                ..Report::default()
            };
            let report = self.pack(round).await.unwrap_or_else(|error| failed(error).encode());
            let path = catalog::report_path(self.me);
            // Prefix the report with the id of this snapshot round, so that the controller doesn't mistake an
            // earlier report in the same node for this round's.
            let data = [&round.id.to_be_bytes()[..], &report[..]].concat();
            if let Err(error) = catalog::overwrite(&self.tier.registry, &path, &data).await {
                tracing::debug!(%error, "can't report the tails for a snapshot");
            }
        }
    }

    /// The tiered partitions that this broker leads according to `view`.
    fn led(&self, view: &ClusterView) -> Vec<PartitionKey> {
        let topics = view.topics.values().filter(|topic| is_tiered(topic));
        let all =
            topics.flat_map(|topic| topic.partitions.iter().map(|(id, state)| (topic.id, *id, state.leader)));
        all.filter(|(.., leader)| *leader == self.me).map(|(topic_id, id, _)| (topic_id, id)).collect()
    }

    /// Uploads the committed but untiered records of the partitions that this broker leads, for the snapshot
    /// of `round`. Returns the encoded report of what was uploaded.
    async fn pack(&self, round: Round) -> Result<Vec<u8>, BackupError> {
        // Report even without partitions, since the controller may still regard this broker as a leader.
        if self.led(&self.metadata.view()).is_empty() {
            return Ok(Report::default().encode());
        }
        if self.tier.generation().is_none() {
            self.check_ownership().await?;
        }

        let began = Instant::now();
        let mut ready_by = READY_DEADLINE;
        let partitions = loop {
            let led = self.led(&self.metadata.view());
            let ready = led.iter().filter_map(|(topic_id, id)| self.tier.table.get_by_id(*topic_id, *id));
            let ready: Vec<_> = ready.filter(|partition| partition.remote.can_pack()).collect();

            // Wait longer after a start, while some logs are still being recovered.
            if led.iter().any(|(topic_id, id)| {
                self.tier.table.dirs().open.iter().any(|dir| dir.is_deferred(*topic_id, *id))
            }) {
                ready_by = (began.elapsed() + READY_DEADLINE).min(PACKING_MAX / 2);
            }
            if ready.len() == led.len() || began.elapsed() >= ready_by {
                break ready;
            }
            tokio::time::sleep(READY_POLL).await;
        };

        let previous = self.previous(round.previous).await?;
        let is_owner = self.is_owner();
        let name = PackName { number: round.number, broker: self.me, random: rand::random() };
        self.on_store(move |store| {
            let previous = previous.by_key();
            let mut packer = Packer::new(store, name);
            let mut report = Report::default();
            let packs = round.checks_packs.then(|| pack::list(store)).transpose()?;
            for partition in partitions {
                let before = previous.get(&(partition.topic_id(), partition.id())).copied();
                // `packs` lists the objects of untiered records that the store has, to detect lost ones. Skip
                // that check for a topic with paused uploads: nothing would replace the previous snapshot's
                // records, so what remains of them is kept.
                let packs = match &packs {
                    Some(packs) if !partition.config().remote_log_copy_disable => Some(packs),
                    _ => None,
                };

                // If the store has lost an object with this partition's untiered records from the previous
                // snapshot, don't build on that snapshot, but upload the records again from the log.
                let before = before.filter(|before| packs.is_none_or(|packs| before.tail.is_within(packs)));
                let is_late = began.elapsed() >= PACKING_MAX || !is_owner();
                report.tails.extend(partition.remote.pack_tail(before, &mut packer, is_late)?);
            }
            packer.flush()?;

            let encoded = report.encode();
            if encoded.len() <= NODE_BYTES_MAX {
                return Ok(encoded);
            }

            let stored = Some(packer.push(&encoded, Offset::ZERO..Offset::ZERO)?);
            packer.flush()?;
            Ok(Report { stored, ..Report::default() }.encode())
        })
        .await
    }
}
