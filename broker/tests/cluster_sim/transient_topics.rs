//! Topics that come and go under one name, with any flush policy and one replica on each broker. They share
//! the journal and the checkpoints with the topic that the oracle follows.

use loggos_broker::log::{DeletionReason, Log};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, TopicId};
use loggos_registry::clock;
use rand::RngExt;

use crate::faults::DiskFault;
use crate::invariant::ensure;
use crate::registry::TOPIC_ID;
use crate::world::{Event, World};

const NAME: &str = "transient";
/// A broker that knows of a deletion has removed the log after so many of its ticks: about a second.
const DELETION_TICKS_MAX: u32 = 30;

impl World {
    pub fn create_or_delete_topic(&mut self) {
        let delay = self.rng.random_range(20..1_500);
        self.after(delay, Event::TransientTopic);

        // An inline journal would complete the change even on a hung disk, and so hide the hang from its
        // watchdog. The server simulation has this case, with real waits.
        let has_hung_disk = self.faults.disk_faults.values().any(|fault| *fault == DiskFault::Hung);
        if !self.faults.has_quorum || has_hung_disk {
            return;
        }

        if self.registry.delete_topic(NAME) {
            self.count("topic deleted");
        } else if !self.is_healing {
            // No `flush.ms`: an inline log directory has no timer.
            let configs = [
                ("loggos.expose", self.any(&["flushed", "appended"])),
                ("flush.messages", self.any(&["1", "3", "9223372036854775807"])),
                ("segment.bytes", self.any(&["14", "5000"])),
            ];
            let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let id = TopicId::from_bytes(self.rng.random());
            self.registry.create_topic(NAME, id, &self.brokers(), configs);
        }
    }

    /// Writes to a broker's transient log, and checks that deleted ones go, also on a disk that stays full.
    pub fn tend_transient_logs(&mut self, broker: BrokerId) {
        let disk_fault = self.faults.disk_faults.get(&broker).copied();
        let process = self.running.get_mut(&broker).unwrap();
        let dir = process.table.dir();
        for stray in dir.strays() {
            let Some(id) = &stray.id else { continue };
            let mut deletions = self.registry.deleted_topics.iter();
            if let Some(evidence) = deletions.find_map(|deletion| DeletionReason::of_deletion(id, *deletion))
            {
                let _ = dir.drop_stray(&stray, evidence);
            }
        }

        let view = process.view.as_ref().unwrap();
        let logs = dir.logs().into_iter().filter(|log| log.id().topic_id != TOPIC_ID);
        let (live, deleted): (Vec<_>, Vec<_>) =
            logs.partition(|log| view.names.contains_key(&log.id().topic_id));
        for log in live {
            append(&log, self.rng.random_range(0..2_000));
            process.has_transient_appends = true;
        }

        if deleted.is_empty() || disk_fault == Some(DiskFault::Failed) || dir.failure().is_some() {
            process.deletion_ticks = 0;
        } else {
            process.deletion_ticks += 1;
        }
        ensure!(
            DeletionsFinish,
            process.deletion_ticks <= DELETION_TICKS_MAX,
            "broker {broker} keeps {deleted:?}, with {disk_fault:?}"
        );
    }
}

fn append(log: &Log, bytes: usize) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView {
        timestamp: clock::now(),
        key: None,
        value: Some(&vec![1; bytes]),
        headers: &[],
    });
    // A sick disk may refuse it.
    let _ = log.append_as_leader(builder.build(), LeaderEpoch::new(0), clock::now());
}
