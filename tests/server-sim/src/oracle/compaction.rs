//! What compaction may remove, and what it must leave. These checks follow the final read, because only then
//! is each record known that may have superseded another.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{History, Oracle, PartitionId, Sent, Transaction};

/// The offset of each key's last record, as one read of a whole replica has found them.
pub type Table = BTreeMap<u8, i64>;

impl Oracle {
    /// Requires a reason for each committed record that a fetch has skipped.
    pub fn check_removals(&self, partition: PartitionId) {
        let history = &self.histories[&partition];
        for (offset, noticed_at) in &history.removed {
            let Some(missing) = history.record_at(*offset) else { continue };
            if !self.is_surely_visible(missing) || self.may_be_superseded(history, *offset, *noticed_at) {
                continue;
            }

            assert!(
                missing.is_tombstone(),
                "{history}: compaction has removed the last record of its key, at offset {offset}"
            );
            assert!(
                history.has_outlived_retention(missing, *noticed_at),
                "{history}: the tombstone at offset {offset} is removed before delete.retention.ms"
            );
        }
    }

    /// Checks two reads of one replica, the second after the first. A single read may see a value, and then
    /// miss its tombstone, if the cleaner passes meanwhile. A value that is still there afterwards is back.
    pub fn check_tables(&self, partition: PartitionId, tables: [Table; 2]) {
        let history = &self.histories[&partition];
        let [first, second] = tables;

        for (key, offset) in second.iter().filter(|(key, offset)| first.get(key) == Some(offset)) {
            let mut later = history.records_after(*offset);
            let successor = later.find(|(_, other)| other.key == *key && self.is_surely_visible(other));
            assert!(
                successor.is_none(),
                "{history}: a replica's key {key} ends at offset {offset}, without its successor {successor:?}"
            );
        }
    }

    fn is_surely_visible(&self, record: &Sent) -> bool {
        record.transaction.is_none_or(|id| self.transactions[id] == Transaction::Committed)
    }

    fn may_be_visible(&self, record: &Sent) -> bool {
        let may_commit = |id: usize| {
            matches!(self.transactions[id], Transaction::Committed | Transaction::Ending { may_commit: true })
        };
        record.transaction.is_none_or(may_commit)
    }

    /// A successor is committed at a later offset, and was made before the removal. The final read has seen
    /// each key's last record, unless that was a tombstone which nobody acknowledged or read in time.
    fn may_be_superseded(&self, history: &History, offset: i64, noticed_at: Duration) -> bool {
        let missing = history.record_at(offset).unwrap();
        let is_rival = |other: &Sent| {
            other.key == missing.key && other.made_at <= noticed_at && self.may_be_visible(other)
        };
        if history.records_after(offset).any(|(_, other)| is_rival(other)) {
            return true;
        }

        // The successor may itself be removed before anybody has learned its offset.
        let is_unseen = |other: &Sent| other.partition == missing.partition && !history.has_record(other.id);
        let has_unseen_record =
            history.removed.range(offset..).any(|(at, _)| history.record_at(*at).is_none());
        let is_followed = history
            .records_after(offset)
            .any(|(_, other)| other.key == missing.key && self.may_be_visible(other));

        let mut unseen_rivals = self.records.iter().filter(|other| is_rival(other) && is_unseen(other));
        has_unseen_record && unseen_rivals.any(|other| is_followed || other.is_tombstone())
    }
}
