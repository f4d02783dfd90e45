//! Ends hanging transactions, which are open in a partition although no coordinator will send a marker, for
//! example after an unclean election or a restore of the registry. They would block `read_committed`
//! consumers forever.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{Offset, ProducerId, Timestamp};
use loggos_registry::clock;

use crate::log::ProducerState;
use crate::partition::{Partition, ReplicaManager};
use crate::transaction::{
    Outcome, Participant, Producer, SuspectedHangingTransaction, TransactionCoordinator,
};

loggos_metrics::declare! {
    TRANSACTIONS_OVERDUE: Gauge(Count) = "loggos_transactions_overdue",
        "Transactions open for longer than transaction.max.timeout.ms in partitions led here";
    TRANSACTIONS_ORPHANED_TOTAL: Counter(Count) = "loggos_transactions_orphaned_total",
        "Transactions that a partition leader ended because no coordinator would";
}

/// The bounds of the pause between checks, which is otherwise `transaction.max.timeout.ms`.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A transaction that has been open for longer than `transaction.max.timeout.ms`.
struct OverdueTransaction {
    partition: Arc<Partition>,
    producer_id: ProducerId,
    state: ProducerState,
}

/// Periodically checks the partitions that this broker leads for hanging transactions, until the task is
/// aborted.
pub(crate) async fn run(table: Arc<ReplicaManager>, transactions: Arc<TransactionCoordinator>) {
    loop {
        let limit = table.configs().transaction_max_timeout;
        tokio::time::sleep(limit.clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        let overdue = opened_before(&table, Timestamp::new(clock::now().raw() - limit.as_millis() as i64));
        TRANSACTIONS_OVERDUE.set(overdue.len() as f64);
        if overdue.is_empty() {
            continue;
        }

        // Age alone never ends a transaction. `find_orphans` checks each against the transaction
        // coordinator's records in the registry, and returns commit or abort only for those that no
        // coordinator will end. Ending one is then refused if its producer has since written a batch or
        // received a marker.
        let open: Vec<_> = overdue.iter().map(OverdueTransaction::as_open_transaction).collect();
        match transactions.find_orphans(&open).await {
            Ok(outcomes) => {
                for (orphan, outcome) in overdue.iter().zip(outcomes) {
                    if let Some(outcome) = outcome {
                        orphan.end(outcome);
                    }
                }
            }
            Err(code) => {
                tracing::warn!(%code, "can't look up overdue transactions; retrying at the next check")
            }
        }
    }
}

fn opened_before(table: &ReplicaManager, time: Timestamp) -> Vec<OverdueTransaction> {
    let mut overdue = Vec::new();
    for partition in table.responsive().iter().filter(|partition| partition.leads()) {
        let producers = partition.log().producers();
        let old =
            producers.states().filter(|(_, state)| state.transaction.is_some_and(|open| open.since < time));
        overdue.extend(old.map(|(id, state)| OverdueTransaction {
            partition: Arc::clone(partition),
            producer_id: *id,
            state: state.clone(),
        }));
    }
    overdue
}

impl OverdueTransaction {
    fn as_open_transaction(&self) -> SuspectedHangingTransaction {
        SuspectedHangingTransaction {
            producer: Producer { id: self.producer_id, epoch: self.state.epoch },
            participant: Participant::Partition(self.partition.topic().clone(), self.partition.id()),
            last_marker: self.state.last_marker.map(|marker| marker.coordinator_epoch),
            written: self.state.batches.back().map_or(Timestamp::NONE, |batch| batch.timestamp),
        }
    }

    fn end(&self, outcome: Outcome) {
        let topic = self.partition.topic();
        let partition = self.partition.id();
        let producer = self.producer_id;
        match self.partition.appender.end_orphan(producer, &self.state, outcome == Outcome::Commit) {
            Ok(()) => {
                TRANSACTIONS_ORPHANED_TOTAL.increment(1);
                let epoch = self.state.epoch;
                let first_offset = self.state.first_offset().map(Offset::raw);
                tracing::warn!(%topic, %partition, %producer, %epoch, first_offset, ?outcome, "ended an orphaned transaction; read_committed consumers can go on");
            }
            Err(code) => {
                tracing::debug!(%topic, %partition, %producer, %code, "an overdue transaction is left to the next check")
            }
        }
    }
}
