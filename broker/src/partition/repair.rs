//! Repairs a corrupt replica (decision 0028): fills the log's *holes*, the offset ranges whose batches are
//! corrupt or missing, from the other replicas. The log is truncated only where the leader has no matching
//! batches. Until repaired, the replica doesn't fetch, and so joins no ISR.
//!
//! A hole may come from a transient read error, so the range is read again before its records are dropped.

use std::ops::Range;

use bytes::Bytes;
use loggos_protocol::batch::{self, Batch};
use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_registry::clock;

use super::Partition;
use crate::log::{LogDir, LogError};
use crate::planted::Bug;

#[derive(Clone, Debug)]
pub struct RepairResponse {
    /// The error from the replica that was asked for records; `BROKER_NOT_AVAILABLE` if its broker isn't
    /// registered.
    pub error: ErrorCode,
    /// The replica's log start offset, which is valid without an error or with `OFFSET_OUT_OF_RANGE`.
    pub log_start: Offset,
    pub records: Bytes,
}

impl From<PartitionData> for RepairResponse {
    fn from(data: PartitionData) -> Self {
        let error = ErrorCode::new(data.error_code);
        let log_start = Offset::new(data.log_start_offset);
        Self { error, log_start, records: data.records.unwrap_or_default() }
    }
}

impl RepairResponse {
    pub const fn failed(error: ErrorCode) -> Self {
        Self { error, log_start: Offset::new(-1), records: Bytes::new() }
    }

    /// Whether the response is conclusive: if it has no records, the replica really has none at the requested
    /// offset.
    fn is_complete(&self) -> bool {
        matches!(self.error, ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE)
    }
}

/// Fetches this partition from a replica, from an offset on, as
/// [`FetchOrigin::Repairer`](super::FetchOrigin::Repairer).
pub type FetchFrom<'a> = dyn FnMut(BrokerId, Offset) -> RepairResponse + 'a;

impl Partition {
    /// Whether this replica must leave the ISR and ELR, because it is corrupt and could still be elected. A
    /// leader without in-sync followers stays, and is repaired from the lagging followers.
    pub fn must_leave(&self) -> bool {
        self.log.integrity().is_corrupt()
            && self.follower.is_candidate()
            && !(self.leads() && self.replica.role().isr.len() == 1)
            && !Bug::TrustsCorruptLogs.is_planted()
    }

    /// Repairs the log as far as the other replicas allow now; returns whether that changed its records. `me`
    /// is this broker. Waits for the disk and for `fetch`.
    ///
    /// # Errors
    /// The log's errors, and `Closed` if the leader has changed.
    pub fn repair(&self, me: BrokerId, dir: &LogDir, fetch: &mut FetchFrom<'_>) -> Result<bool, LogError> {
        if self.remote.must_upload_before_repair() {
            self.log.repairer().reread_holes(clock::now())?;
            return Ok(false);
        }

        let role = self.replica.role();
        let mut has_changed = self.remote.evict_holes()?;

        // Only a follower that can't be elected may drop records in order to fetch them again.
        let follows = ![me, BrokerId::NONE].contains(&role.leader) && !self.follower.is_candidate();
        if role.leader == me && self.log.integrity().is_suspect() {
            let topic = self.topic();
            let partition = self.id();
            let end = self.log.log_end();
            tracing::warn!(%topic, %partition, %end, "no other replica can confirm the end of a log that was recovered from corruption; leading with it");
            self.log.repairer().trust();
        } else if follows && self.log.integrity().is_corrupt() {
            // Learn the leader's log start offset, by a fetch beyond its log end: the out-of-range response
            // carries that offset.
            let leader = fetch(role.leader, Offset::new(i64::MAX));
            if leader.is_complete() {
                has_changed = self.follower.compare(leader.log_start, role.leader_epoch)?;
            }
        }

        // Fill each corrupt or missing offset range from the first replica that has its batches, beginning
        // with the leader.
        let mut sources: Vec<_> = role.replicas.iter().copied().filter(|replica| *replica != me).collect();
        sources.sort_by_key(|replica| *replica != role.leader);
        let accepts_loss =
            role.leader == me && role.isr.len() == 1 && self.config().unclean_leader_election_enable;
        let mut unconfirmed = None;
        let mut is_loss_confirmed = None;
        has_changed |= self.log.repairer().repair(dir, clock::now(), &mut |missing| {
            let mut is_lost = true;
            for &source in &sources {
                let supplied = fetch(source, missing.start);
                let batches = batch::validate_replicated(&supplied.records);
                let is_complete = supplied.is_complete() && batches.is_ok();
                // A lagging replica may have diverged, so accept only batches that this log is known to have
                // had.
                let batches =
                    self.log.repairer().matching_prefix(missing.clone(), batches.unwrap_or_default());
                if !batches.is_empty() {
                    return batches;
                }

                if source == role.leader && is_complete {
                    unconfirmed.get_or_insert(missing.start);
                }
                is_lost &= is_complete
                    || matches!(supplied.error, ErrorCode::CORRUPT_MESSAGE | ErrorCode::BROKER_NOT_AVAILABLE);
            }

            is_lost &= !self.remote.can_supply(&missing);
            if !(is_lost && accepts_loss) {
                return Vec::new();
            }

            // Before giving offsets up as lost, read the corrupt ranges again, in case the error was
            // transient. Do that only once per repair, since this closure may run many times for one range.
            // The log checks again before it replaces the segment.
            match is_loss_confirmed.get_or_insert_with(|| self.log.repairer().confirm_holes()) {
                Ok(true) => self.give_up(missing),
                _ => Vec::new(),
            }
        })?;
        is_loss_confirmed.transpose()?;

        // If the leader has no batch that fits a corrupt range, truncate the log at the start of that range,
        // and fetch the rest from the leader again.
        let holes = self.log.integrity().holes();
        if follows
            && let Some(unconfirmed) = unconfirmed
            && let Some(hole) = holes.iter().find(|hole| hole.contains(&unconfirmed))
            && self.log.repairer().confirm_holes()?
        {
            self.follower.copy_again_from(hole.start, role.leader_epoch)?;
            self.log.repairer().repair(dir, clock::now(), &mut |_| Vec::new())?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    fn give_up(&self, missing: Range<Offset>) -> Vec<Batch> {
        let topic = self.topic();
        let partition = self.id();
        let first = missing.start;
        let next = missing.end;
        tracing::error!(%topic, %partition, %first, %next, "data loss: no replica has these offsets, and unclean.leader.election.enable gives them up");
        self.log.repairer().placeholders(missing, clock::now())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, PartitionId, TopicId, TopicName};

    use super::*;
    use crate::config::{BrokerConfig, TopicConfig};
    use crate::log::{Log, LogDirOptions};
    use crate::partition::replication::ReplicaRole;
    use crate::partition::{FetchOrigin, ReadRequest};

    const EPOCH: LeaderEpoch = LeaderEpoch::new(0);

    fn empty_log(disk: &SimDisk, configs: &[(&str, &str)]) -> (LogDir, Arc<Log>, Arc<TopicConfig>) {
        let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
        let dir = LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, clock::now).unwrap();

        let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let config = Arc::new(TopicConfig::new(&configs.collect(), &BrokerConfig::default()));
        let logs = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.create(&logs, &config).unwrap().remove(0);
        (dir, log, config)
    }

    fn append_record(log: &Log) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView {
            key: None,
            value: Some(&[7; 100]),
            headers: &[],
            timestamp: clock::now(),
        });
        log.append_as_leader(builder.build(), EPOCH, clock::now()).unwrap();
    }

    #[test]
    fn a_replica_never_denies_records_that_it_has_not_flushed() {
        let disk = SimDisk::new(0, Faults::default());
        let never = i64::MAX.to_string();
        let configs = [("loggos.expose", "appended"), ("flush.messages", &never), ("flush.ms", &never)];
        let (dir, log, config) = empty_log(&disk, &configs);
        dir.checkpoint().unwrap();
        append_record(&log);
        append_record(&log);
        assert_eq!(log.flushed_end(), Offset::ZERO);

        let partition = Partition::new(BrokerId::new(1), Arc::clone(&log), config, Arc::default());
        let request = ReadRequest {
            offset: Offset::ZERO,
            last_epoch: LeaderEpoch::NONE,
            is_ahead: false,
            log_start: Offset::ZERO,
            max_bytes: 1 << 20,
            at_least_one: true,
            origin: FetchOrigin::Repairer,
            read_committed: false,
        };
        let supplied_bytes = || {
            let read = partition.read(request, LeaderEpoch::NONE)?;
            Ok(read.slice.map_or(0, |slice| slice.len() as u64))
        };
        assert_eq!(supplied_bytes(), Ok(log.size()));

        // After a truncation, unflushed records don't count as flushed until the next checkpoint, so the
        // remaining record is not supplied.
        log.truncate_to(Offset::new(1)).unwrap();
        assert_eq!(supplied_bytes(), Err(ErrorCode::OFFSET_NOT_AVAILABLE));
        assert!(!RepairResponse::failed(ErrorCode::OFFSET_NOT_AVAILABLE).is_complete());

        dir.checkpoint().unwrap();
        assert_eq!(supplied_bytes(), Ok(log.size()));
    }

    #[test]
    fn a_lone_leader_that_accepts_loss_gives_up_nothing_for_a_passing_read_error() {
        let me = BrokerId::new(1);
        let disk = SimDisk::new(0, Faults::default());
        let (dir, log, config) = empty_log(&disk, &[("unclean.leader.election.enable", "true")]);

        append_record(&log);
        log.flush();
        dir.checkpoint().unwrap();
        let size = log.size();

        let partition = Partition::new(me, Arc::clone(&log), config, Arc::default());
        partition.set_role(ReplicaRole {
            leader: me,
            leader_epoch: EPOCH,
            isr: [me].into(),
            elr: Default::default(),
            successor: None,
            unclean_epoch: None,
            replicas: vec![me],
            replication_factor: 1,
            version: 1,
        });
        let round = |second: i64| {
            clock::VIRTUAL_MS.set(Some(second * 1000));
            log.repairer().survey().unwrap();
            partition.repair(me, &dir, &mut |_, _| panic!("there is no other replica")).unwrap()
        };

        let segment = Path::new("/data/t-0/00000000000000000000.log");
        disk.fail_reads(segment, 0, u64::MAX);
        log.repairer().scrub(Offset::ZERO, 1 << 20).unwrap();
        assert!(!(0..30).any(round) && log.integrity().is_corrupt());

        disk.fail_reads(segment, 0, 0);
        assert!(!(30..100).any(round) && !log.integrity().needs_repair());
        assert_eq!(log.size(), size);
    }
}
