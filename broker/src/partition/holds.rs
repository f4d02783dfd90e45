//! How far retention waits for share groups (docs/decisions/0064). The same rule serves segments and parts.

use loggos_protocol::ids::{GroupId, Offset, Timestamp};
use loggos_registry::{clock, lease::Moment};

use super::Partition;
use crate::log::{LogError, TopicConfig};

/// A group's hold on the records of one partition.
#[derive(Clone, Debug)]
pub struct Hold {
    pub group: GroupId,
    /// Its first unfinished offset.
    pub start: Offset,
    /// How much more than the topic's retention it may keep.
    pub max_ms: i64,
    pub max_bytes: u64,
    pub is_disk_filling: bool,
}

/// Longer than a retention check takes from reading the starts to applying them.
const REOPENED_MS: i64 = 60_000;

#[derive(Default)]
pub(super) struct Holds {
    groups: Vec<Hold>,
    /// The lowest offset of the latest redrives, which the starts may lack, and when the last was.
    reopened: Option<(Offset, Moment)>,
}

impl Holds {
    /// `start`, or a lower offset that was just reopened.
    fn lowered(&self, start: Offset) -> Offset {
        let recent = self.reopened.filter(|(_, at)| clock::moment().since(*at) < REOPENED_MS);
        recent.map_or(start, |(offset, _)| offset.min(start))
    }

    fn before(&self, due: Offset) -> Vec<Hold> {
        let all = self.groups.iter().map(|hold| Hold { start: self.lowered(hold.start), ..hold.clone() });
        all.filter(|hold| hold.start < due).collect()
    }
}

impl Partition {
    /// Sets the holds for the next retention check.
    pub fn set_holds(&self, holds: Vec<Hold>) {
        self.holds.lock().groups = holds;
    }

    /// Extends the holds to records that are about to be reopened.
    pub(crate) fn extend_holds(&self, start: Offset) {
        let mut holds = self.holds.lock();
        holds.reopened = Some((holds.lowered(start), clock::moment()));
    }

    /// The first offset to keep, if retention alone would keep `kept_bytes` from `due` on. `expire` gives the
    /// log start under another retention.
    pub(super) fn held_start<E>(
        &self,
        due: Offset,
        kept_bytes: &dyn Fn() -> Result<u64, E>,
        expire: &dyn Fn(TopicConfig) -> Result<Offset, E>,
    ) -> Result<Offset, E> {
        let holds = self.holds.lock().before(due);
        let mut start = due;
        // A tiered partition frees its disk by eviction.
        let is_lifted = |hold: &Hold| hold.is_disk_filling && !self.is_tiered();
        for hold in holds.iter().filter(|hold| !is_lifted(hold)) {
            let mut bound = TopicConfig::clone(&self.config());
            bound.retention_ms = Some(bound.retention_ms.unwrap_or(0).saturating_add(hold.max_ms));
            bound.retention_bytes = Some(kept_bytes()?.saturating_add(hold.max_bytes));
            start = start.min(expire(bound)?.max(hold.start));
        }
        for hold in holds.iter().filter(|hold| hold.start.max(self.log_start()) < start) {
            let limit = if is_lifted(hold) { "disk.percent" } else { "ms or .bytes" };
            tracing::warn!(group = %hold.group, topic = %self.topic, partition = %self.id, %start, "retention no longer waits for a share group: loggos.share.retention.hold.{limit} is reached");
        }
        Ok(start)
    }

    /// The end of the local segments that have expired and are not held. `adapt` adjusts each retention.
    pub(super) fn expired_segments(
        &self,
        now: Timestamp,
        adapt: &dyn Fn(&mut TopicConfig),
    ) -> Result<Option<Offset>, LogError> {
        let expire = |mut config: TopicConfig, upto| {
            adapt(&mut config);
            self.log.expired_before(upto, &config, now)
        };
        let own = || TopicConfig::clone(&self.config());
        let Some(due) = expire(own(), self.high_watermark())? else { return Ok(None) };
        let bounded = |bound| Ok(expire(bound, due)?.unwrap_or(Offset::ZERO));
        let held = self.held_start(due, &|| self.log.bytes_from(due), &bounded)?;
        // Only whole segments go, because a partly deleted one would be rewritten.
        Ok(if held < due { expire(own(), held)?.filter(|start| *start <= held) } else { Some(due) })
    }
}
