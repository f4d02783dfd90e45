//! What a log must and may hold. Each batch has one record, whose value begins with a serial number.

use loggos_log::{Log, LogError};
use loggos_protocol::batch::{records, split};
use loggos_protocol::ids::TopicId;

use crate::plan::Ending;

#[derive(Clone, Debug)]
pub struct Content {
    pub topic_id: TopicId,
    pub start: i64,
    /// The serial numbers from `start` on.
    pub serials: Vec<u64>,
    /// The records before it survive a power cut.
    pub flushed_end: i64,
    /// The records before it survive a kill, as `loggos.expose=appended` promises.
    pub exposed_end: i64,
}

impl Content {
    pub const fn empty(topic_id: TopicId) -> Self {
        Self { topic_id, start: 0, serials: Vec::new(), flushed_end: 0, exposed_end: 0 }
    }

    pub fn read(log: &Log) -> Result<Self, LogError> {
        let mut serials = Vec::new();
        let mut next = log.log_start();
        while let Some(mut slice) = log.read(next, log.log_end(), (1, true))? {
            slice.check()?;
            let bytes = slice.read().map_err(|source| LogError::Io {
                what: "read",
                path: log.id().to_string().into(),
                source: source.into(),
            })?;
            let batch = split(bytes).next().unwrap().unwrap();
            batch.check_crc().unwrap();

            let record = records(&batch).unwrap().next().unwrap().unwrap();
            assert_eq!(record.offset, next, "offsets are dense");
            serials.push(u64::from_be_bytes(*record.value.unwrap().first_chunk().unwrap()));
            next = next.next();
        }
        assert_eq!(next, log.log_end(), "everything up to the end is readable");

        let flushed_end = log.flushed_end().raw();
        Ok(Self { start: log.log_start().raw(), serials, flushed_end, ..Self::empty(log.id().topic_id) })
    }

    pub const fn end(&self) -> i64 {
        self.start + self.serials.len() as i64
    }

    pub fn truncated_to(mut self, end: i64) -> Self {
        self.serials.truncate((end - self.start) as usize);
        self.flushed_end = self.flushed_end.min(end);
        self.exposed_end = self.exposed_end.min(end);
        self
    }

    pub fn starting_at(mut self, start: i64) -> Self {
        self.serials.drain(..(start - self.start) as usize);
        self.start = start;
        self
    }

    /// Whether a start may find `found` after this `ending`.
    pub fn allows(&self, found: &Self, ending: Ending) -> bool {
        let promised_end = match ending {
            Ending::Stop => self.end(),
            Ending::Kill => self.flushed_end.max(self.exposed_end),
            Ending::PowerCut => self.flushed_end,
        };
        found.topic_id == self.topic_id
            && found.start == self.start
            && self.serials.starts_with(&found.serials)
            && found.end() >= promised_end
    }
}
