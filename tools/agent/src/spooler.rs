//! Routes a topic's records through its spool: those of live inputs at once, those of files when they have
//! waited. Both are sent from there, in order. While the disk is full, live records bypass the spool.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use loggos_client::Message;
use rustix::io::Errno;

use crate::item::{Item, ItemBatch, Origin, weight};
use crate::spool::{Cursor, Frame, Share, Spool};
use crate::status::{Status, add};

/// A frame ends when its records have this `weight`, so that even a small spool has room for several.
const FRAME_WEIGHT: usize = 256 * 1024;

/// The spool, and the queues into and out of it.
#[derive(Debug)]
pub struct Spooler {
    spool: Spool,
    status: Arc<Status>,
    /// Read from the spool and not sent.
    read: VecDeque<Item>,
    /// Taken from live inputs, and not yet in the spool.
    stalled: ItemBatch,
    /// The positions that advance when the spool is synced.
    written: Vec<Origin>,
    /// Ranges that hold copies of records in flight, which only a later run reads.
    copies: VecDeque<(Cursor, Cursor)>,
    /// Why the last append failed, if the disk was full.
    disk_error: Option<io::Error>,
    /// Whether the last append failed because the spool or the disk was full.
    full: bool,
    /// The spool's count of dropped records, as far as the status has it.
    dropped: u64,
    /// What the spool's lack of space does to the inputs, until it is empty again.
    fault: Option<String>,
}

/// Whether an error ends by itself when space or descriptors are freed.
pub fn is_exhaustion(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

impl Spooler {
    pub const fn new(spool: Spool, status: Arc<Status>) -> Self {
        Self {
            spool,
            status,
            read: VecDeque::new(),
            stalled: Vec::new(),
            written: Vec::new(),
            copies: VecDeque::new(),
            disk_error: None,
            full: false,
            dropped: 0,
            fault: None,
        }
    }

    /// Whether nothing is left to be sent.
    pub fn is_empty(&self) -> bool {
        self.read.is_empty() && self.stalled.is_empty() && !self.spool.has_more()
    }

    pub fn bytes(&self) -> u64 {
        self.spool.bytes()
    }

    /// The bytes that were not delivered at the last `release`.
    pub fn undelivered_bytes(&self) -> u64 {
        self.spool.undelivered_bytes()
    }

    /// Sets the size that the spool may not exceed.
    pub const fn set_limit(&mut self, max_bytes: u64) {
        self.spool.set_limit(max_bytes);
    }

    /// Sets the size that appends within [`Share::Half`] may not exceed.
    pub const fn set_backlog_limit(&mut self, max_bytes: u64) {
        self.spool.set_backlog_limit(max_bytes);
    }

    pub fn used_percent(&self) -> u64 {
        self.spool.used_percent()
    }

    /// Whether an append within `share` would only cost time.
    pub fn refuses(&self, share: Share) -> bool {
        self.spool.is_full(share) || (share == Share::Half && self.disk_error.is_some())
    }

    /// Whether records wait or are dropped for lack of space.
    pub fn is_full(&self) -> bool {
        self.is_stalled() || self.spool.is_full(Share::All) || self.spool.is_evicting()
    }

    /// Whether the spool has copies of records in flight that reading has yet to reach.
    pub fn has_copies(&self) -> bool {
        !self.copies.is_empty()
    }

    pub fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Whether records of live inputs wait to be appended.
    pub const fn is_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// How many records bypass the spool or wait for space in it. A shutdown would lose them.
    pub fn unsaved(&self) -> usize {
        self.stalled.len() + self.read.iter().filter(|item| !item.in_spool).count()
    }

    /// Takes a live input's batch, for `append_taken`.
    pub fn take(&mut self, batch: ItemBatch) {
        self.stalled.extend(batch);
    }

    /// Appends the records of live inputs. What doesn't fit waits, and the caller must take no more input
    /// meanwhile.
    pub fn append_taken(&mut self) -> io::Result<()> {
        if self.refuses(Share::All) {
            return Ok(());
        }

        let stalled = std::mem::take(&mut self.stalled);
        self.stalled = self.append(stalled, Share::All)?;
        Ok(())
    }

    /// The next record to be sent.
    pub fn next(&mut self) -> io::Result<Option<Item>> {
        if let Some(item) = self.next_of_batch() {
            return Ok(Some(item));
        }

        if let Some((Frame { topic, routing, messages }, after)) = self.spool.next()? {
            let items = messages.into_iter().map(|message| Item {
                record: Some((topic.clone(), message)),
                routing,
                origin: Origin::None,
                in_spool: true,
            });
            self.read.extend(items);
            // Only the last record carries the position, so the batch stays in the spool until all of it is
            // delivered.
            if let Some(last) = self.read.back_mut() {
                last.origin = Origin::Spool(after);
            }
        }

        // The spool is read to its end, so records that bypass it overtake none.
        if self.read.is_empty() && self.disk_error.is_some() {
            self.read.extend(self.stalled.drain(..));
        }
        Ok(self.read.pop_front())
    }

    /// The next record of the batch that was read last. The spool's position moves only with whole batches.
    pub fn next_of_batch(&mut self) -> Option<Item> {
        self.read.pop_front().or_else(|| self.skip_copies())
    }

    /// Skips the copies of records in flight, if reading has reached them. Returns the position after them.
    ///
    /// The position may delete all that lies before it. That is safe only from here on: the originals of the
    /// copies, and every earlier record of the spool, have been sent, and so are acknowledged before it.
    fn skip_copies(&mut self) -> Option<Item> {
        let (from, to) = self.copies.front().copied()?;
        if self.spool.read() < from {
            return None;
        }

        self.copies.pop_front();
        self.spool.skip_to(to);
        Some(Item::position(Origin::Spool(to)))
    }

    /// Takes a record back that couldn't be sent.
    pub fn put_back(&mut self, item: Item) {
        self.read.push_front(item);
    }

    /// Appends to the spool. Returns what doesn't fit into `share`.
    pub fn append(&mut self, mut items: Vec<Item>, share: Share) -> io::Result<Vec<Item>> {
        let mut written = 0;
        while let Some(first) = items.get(written) {
            let Some((topic, _)) = &first.record else {
                written += 1;
                continue;
            };
            let together = &items[written..written + frame_length(&items[written..])];
            let messages: Vec<&Message> =
                together.iter().filter_map(|item| item.record.as_ref().map(|(_, message)| message)).collect();

            match self.spool.append(topic, first.routing, &messages, share) {
                Ok(false) if share == Share::Half => break,
                Ok(appended) => {
                    self.full = !appended;
                    self.disk_error = None;
                }
                Err(error) if is_exhaustion(&error) => {
                    self.full = true;
                    self.disk_error = Some(error);
                }
                Err(error) => return Err(error),
            }
            if self.full {
                break;
            }
            written += together.len();
            add(&self.status.records_spooled, messages.len() as u64);
        }

        // An input is never read again before its position, so these wait until `sync` has made the records
        // durable.
        let origins = items.drain(..written).map(|item| item.origin);
        self.written.extend(origins.filter(|origin| !matches!(origin, Origin::None)));
        Ok(items)
    }

    /// Copies the records in flight, so that a run after a crash finds them all in order. Returns whether all
    /// fit into `share`.
    pub fn copy(&mut self, in_flight: Vec<&mut Item>, share: Share) -> io::Result<bool> {
        if in_flight.is_empty() {
            return Ok(true);
        }

        let from = self.spool.end();
        let copies = in_flight.iter().map(|item| (**item).clone()).collect();
        let left = self.append(copies, share)?.len();
        let copied = in_flight.len() - left;

        for item in in_flight.into_iter().take(copied) {
            item.in_spool = true;
        }
        if self.spool.end() > from {
            self.copies.push_back((from, self.spool.end()));
        }
        Ok(left == 0)
    }

    /// Syncs the spool. Returns the positions that this advances.
    pub fn sync(&mut self) -> io::Result<Vec<Origin>> {
        self.spool.sync()?;
        Ok(std::mem::take(&mut self.written))
    }

    /// Counts as dropped the records that a shutdown loses because the spool has evicted them while they were
    /// in flight. Returns their number.
    pub fn drop_evicted(&mut self, delivered: Cursor) -> u64 {
        self.spool.drop_evicted(delivered)
    }

    /// Counts as dropped the records that a shutdown loses because the disk is full. Returns their number.
    pub fn drop_unsaved(&self) -> usize {
        let records = self.unsaved();
        add(&self.status.records_dropped, records as u64);
        records
    }

    /// Deletes what is delivered, and updates the fault.
    pub fn release(&mut self, delivered: Cursor) -> io::Result<()> {
        self.spool.release(delivered)?;
        let dropped = self.spool.dropped() - self.dropped;
        self.dropped = self.spool.dropped();
        add(&self.status.records_dropped, dropped + self.spool.take_corruptions());

        if dropped > 0 {
            self.fault = Some("the oldest records are dropped (see records_dropped)".to_owned());
        } else if self.is_empty() {
            self.full = false;
            self.fault = None;
        } else if self.full {
            let cause =
                self.disk_error.as_ref().map_or_else(|| "spool.max-bytes".to_owned(), ToString::to_string);
            self.fault =
                Some(format!("its inputs wait ({cause}), and datagrams are dropped (see records_dropped)"));
        }
        Ok(())
    }

    /// Why an append has failed for lack of disk space since the last call.
    pub const fn take_disk_error(&mut self) -> Option<io::Error> {
        self.disk_error.take()
    }
}

/// How many of a topic's items go into the frame that the first one begins. The positions between records end
/// no frame, or many quiet files would get a frame for each line.
fn frame_length(items: &[Item]) -> usize {
    let mut frame_weight = 0;
    for (index, item) in items.iter().enumerate() {
        let Some((_, message)) = &item.record else { continue };
        if item.routing != items[0].routing || frame_weight >= FRAME_WEIGHT {
            return index;
        }
        frame_weight += weight(message);
    }
    items.len()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::TopicName;

    use super::*;
    use crate::config::WhenFull;
    use crate::routing::Routing;

    fn item(text: &'static str) -> Item {
        let record = (TopicName::from("logs"), Message::of(text));
        Item { record: Some(record), routing: Routing::Key, origin: Origin::None, in_spool: false }
    }

    #[test]
    fn the_position_after_copies_follows_the_unsent_records_before_them() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::open(directory.path(), 1 << 20, WhenFull::Block, Cursor::default()).unwrap();
        let mut spooler = Spooler::new(spool, Arc::default());

        spooler.take(vec![item("from a socket")]);
        spooler.append_taken().unwrap();
        let mut in_flight = item("from a file");
        assert!(spooler.copy(vec![&mut in_flight], Share::All).unwrap());
        assert!(in_flight.in_spool);

        // The window is full, so the socket's record comes back.
        let unsent = spooler.next().unwrap().unwrap();
        spooler.put_back(unsent);
        let (_, message) = spooler.next().unwrap().unwrap().record.unwrap();
        assert_eq!(message.value.unwrap(), "from a socket");

        let after_copies = spooler.next().unwrap().unwrap();
        assert!(after_copies.record.is_none());
        assert!(matches!(after_copies.origin, Origin::Spool(position) if position == spooler.spool.end()));
        assert!(spooler.is_empty());
    }
}
