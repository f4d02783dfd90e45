//! The owner of one topic name, under which it creates, changes and deletes logs.

use std::sync::Arc;
use std::time::Duration;

use loggos_disk_sim::SimDisk;
use loggos_log::{DeletionReason, Log, LogDir, LogError};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::registry::deletion::Deletion;
use loggos_seeds::reached;
use loggos_sync::thread::sleep;
use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::oracle::Content;
use crate::plan::{self, Ending, Operation, Plan};
use crate::trace;

pub const NOW: Timestamp = Timestamp::new(1_000_000);
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A log directory from one start to its end.
pub struct Process {
    pub dir: LogDir,
    pub disk: SimDisk,
    pub plan: Plan,
}

/// The process was killed, or has lost its power.
#[derive(Debug)]
pub struct Crashed;

impl Process {
    fn check_alive(&self) -> Result<(), Crashed> {
        if self.disk.has_crashed() { Err(Crashed) } else { Ok(()) }
    }

    /// Repeats a call while the disk is full. Any other error fails the seed, also a timeout in the wait for
    /// room in the journal.
    fn retry<T>(&self, mut call: impl FnMut() -> Result<T, LogError>) -> Result<T, Crashed> {
        loop {
            let result = call();
            self.check_alive()?;
            match result {
                Err(LogError::Full { .. }) if self.plan.fills_disk_after.is_some() => {
                    sleep(POLL_INTERVAL * 5)
                }
                result => return Ok(result.unwrap()),
            }
            // The broker's watchdog does this.
            self.dir.probe();
        }
    }
}

pub struct Client {
    pub name: TopicName,
    rng: SmallRng,
    last_serial: u64,
    /// `None` while the topic doesn't exist.
    content: Option<Content>,
    /// The content if the operation under way takes effect. A crash may leave either.
    intended: Option<Content>,
}

impl Client {
    pub fn new(name: TopicName, seed: u64) -> Self {
        Self { name, rng: SmallRng::seed_from_u64(seed), last_serial: 0, content: None, intended: None }
    }

    pub fn log(&self, dir: &LogDir) -> Option<Arc<Log>> {
        let mut logs = dir.logs();
        logs.retain(|log| log.id().topic == self.name);
        assert!(logs.len() <= 1, "logs share a directory: {logs:?}");
        logs.pop()
    }

    /// Checks what a start has recovered after this `ending`, and carries on from it.
    pub fn resume(&mut self, dir: &LogDir, ending: Ending) {
        let found = self.log(dir).map(|log| {
            assert!(!log.integrity().needs_repair(), "{log:?}: a crash is taken for corruption");
            log.set_config(plan::topic_config(&mut self.rng));
            Content::read(&log).unwrap()
        });

        let expected = [&self.content, &self.intended];
        let is_allowed = expected.iter().any(|expected| match (expected, &found) {
            (Some(expected), Some(found)) => expected.allows(found, ending),
            (None, None) => true,
            _ => false,
        });
        assert!(is_allowed, "{} after {ending:?}: found {found:?}, expected one of {expected:?}", self.name);

        self.content.clone_from(&found);
        self.intended = found;
    }

    pub fn work(&mut self, process: &Process) -> Result<(), Crashed> {
        for _ in 0..process.plan.operations_per_client {
            let operation = plan::pick(&mut self.rng, &process.plan.operations);
            self.perform(process, operation)?;
        }
        Ok(())
    }

    /// Creates the topic first, if it doesn't exist.
    pub fn perform(&mut self, process: &Process, operation: Operation) -> Result<(), Crashed> {
        let log = match self.log(&process.dir) {
            Some(log) => log,
            None => self.create(process)?,
        };
        let content = self.content.clone().unwrap();
        trace(format_args!(
            "{}: {operation:?} at {}..{}, flushed {}",
            self.name,
            content.start,
            content.end(),
            content.flushed_end
        ));
        reached(format_args!("{operation:?}"), 1);
        reached(
            format_args!("{operation:?} at a full journal"),
            process.dir.disk_status().waits_for_space.into(),
        );

        match operation {
            Operation::Append => self.append(process, &log)?,
            Operation::Burst => (0..16).try_for_each(|_| self.append(process, &log))?,
            Operation::AwaitFlush => {
                // A lazy log promises no flush of its own.
                if log.config().exposes_appended() {
                    log.flush();
                }
                while log.flushed_end() < log.log_end() {
                    process.check_alive()?;
                    sleep(POLL_INTERVAL);
                }
            }
            Operation::Read => assert_eq!(process.retry(|| Content::read(&log))?.serials, content.serials),
            Operation::Truncate => {
                let end = self.rng.random_range(content.start..=content.end());
                self.change(process, Some(content.truncated_to(end)), || log.truncate_to(Offset::new(end)))?;
            }
            Operation::DeleteRecords => {
                let start = self.rng.random_range(
                    content.start..=content.flushed_end.max(content.exposed_end).max(content.start),
                );
                let delete = || log.retention().delete_records_before(Offset::new(start));
                self.change(process, Some(content.starting_at(start)), delete)?;
            }
            Operation::DeleteTopic => self.change(process, None, || {
                process.dir.delete(std::slice::from_ref(&log), deletion_of(&log))
            })?,
            Operation::AlterConfig => log.set_config(plan::topic_config(&mut self.rng)),
            Operation::Checkpoint => process.retry(|| process.dir.checkpoint())?,
            Operation::Idle => sleep(plan::delay(&mut self.rng)),
        }
        self.note_promises(process, &log)
    }

    /// Notes what the broker could have acknowledged by now.
    fn note_promises(&mut self, process: &Process, log: &Log) -> Result<(), Crashed> {
        let flushed_end = log.flushed_end().raw();
        let is_exposed = log.exposes_appended(&log.config());
        process.check_alive()?;

        if let Some(content) = &mut self.content {
            content.flushed_end = content.flushed_end.max(flushed_end);
            if is_exposed {
                content.exposed_end = content.end();
            }
        }
        self.intended.clone_from(&self.content);
        Ok(())
    }

    fn change<T>(
        &mut self,
        process: &Process,
        intended: Option<Content>,
        call: impl FnMut() -> Result<T, LogError>,
    ) -> Result<T, Crashed> {
        self.intended = intended;
        let result = process.retry(call)?;
        self.content.clone_from(&self.intended);
        Ok(result)
    }

    fn create(&mut self, process: &Process) -> Result<Arc<Log>, Crashed> {
        assert!(self.content.is_none(), "{} has lost its log", self.name);
        let topic_id = TopicId::from_bytes(self.rng.random());
        let requested = [(topic_id, self.name.clone(), PartitionId::new(0))];
        let config = plan::topic_config(&mut self.rng);

        let create = || process.dir.create(&requested, &config);
        Ok(self.change(process, Some(Content::empty(topic_id)), create)?.remove(0))
    }

    fn append(&mut self, process: &Process, log: &Log) -> Result<(), Crashed> {
        self.last_serial += 1;
        let padding = vec![self.last_serial as u8; self.rng.random_range(0..process.plan.record_bytes_max)];
        let value = [&self.last_serial.to_be_bytes()[..], &padding].concat();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { key: None, value: Some(&value), headers: &[], timestamp: NOW });
        let batch = builder.build();

        let mut intended = self.content.clone().unwrap();
        intended.serials.push(self.last_serial);
        self.change(process, Some(intended), || {
            log.append_as_leader(batch.clone(), LeaderEpoch::new(0), NOW)
        })?;
        Ok(())
    }
}

/// The evidence of a registry that has recorded the deletion of this log's topic.
fn deletion_of(log: &Log) -> DeletionReason {
    let record = log.id().topic_id.to_string();
    DeletionReason::of_deletion(log.id(), Deletion::recorded_in(record.as_bytes())[0]).expect("its own topic")
}
