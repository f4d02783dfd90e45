//! A file whose appends can wait in memory (write-path.md): small ones as *buffered* copies, so that one
//! write takes many, and large ones until another thread writes them by direct I/O.
//!
//! Queued bytes read like written ones. Only whole pages past the end of the file are written directly. The
//! partial pages at both ends go through the page cache, so no page is written both ways and the file needs
//! no padding.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use bytes::Bytes;
use loggos_sync::Mutex;

use crate::chunk_pool::{Chunk, ChunkPool};
use crate::contention::{Bulk, Device};
use crate::disk::DiskFile;
use crate::staging;

/// The most bytes that a file buffers. Larger writes cost no less for each byte.
const BUFFERED_BYTES_MAX: u64 = 64 << 10;

/// A file with a queue of appends. [`DiskFile::sync_data`] covers only what has left the queue.
///
/// One thread at a time may append or truncate; any thread may read or drain.
#[derive(Debug)]
pub struct WriteBehind {
    file: Arc<dyn DiskFile>,
    /// Never held during I/O.
    queue: Mutex<Queue>,
    /// Held while the file changes.
    writing: Mutex<()>,
}

/// Consecutive bytes that belong at the end of the file.
#[derive(Debug, Default)]
struct Queue {
    /// Each part with its position.
    parts: Vec<(u64, Bytes)>,
    /// Whether some of `parts` wait for a direct write.
    is_direct: bool,
    /// The chunk that follows `parts` and takes the next buffered bytes, with its position. It is never
    /// empty.
    open_chunk: Option<(u64, Chunk)>,
}

impl Queue {
    /// The parts from the index `first` on, and then the open chunk, each with its position.
    fn parts_from(&self, first: usize) -> impl Iterator<Item = (u64, &[u8])> {
        let open_chunk = self.open_chunk.iter().map(|(at, chunk)| (*at, chunk.as_ref()));
        self.parts[first..].iter().map(|(at, part)| (*at, &part[..])).chain(open_chunk)
    }

    #[inline]
    fn range(&self) -> Option<Range<u64>> {
        let (last_at, last_len) = match &self.open_chunk {
            Some((at, chunk)) => (*at, chunk.as_ref().len()),
            None => self.parts.last().map(|(at, part)| (*at, part.len()))?,
        };
        let start = self.parts.first().map_or(last_at, |(at, _)| *at);
        Some(start..last_at + last_len as u64)
    }

    /// The queued bytes within `range`.
    fn slices(&self, range: Range<u64>) -> impl Iterator<Item = &[u8]> {
        let first = self.parts.partition_point(|(at, part)| at + part.len() as u64 <= range.start);
        self.parts_from(first).take_while(move |(at, _)| *at < range.end).map(move |(at, part)| {
            let index_of = |position: u64| position.saturating_sub(at).min(part.len() as u64) as usize;
            &part[index_of(range.start)..index_of(range.end)]
        })
    }

    /// Makes the open chunk the last part, which no later append changes.
    fn close_chunk(&mut self) {
        if let Some((at, chunk)) = self.open_chunk.take() {
            self.parts.push((at, Bytes::from_owner(chunk)));
        }
    }

    /// Copies `parts` to `position`, the end of the queue: into the rest of the open chunk, and then into
    /// chunks of `pool`. Returns false, and changes nothing, if the pool has too few left.
    fn buffer_in_new_chunks(&mut self, parts: &[&[u8]], mut position: u64, pool: &Arc<ChunkPool>) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let room = self.open_chunk.as_ref().map_or(0, |(_, chunk)| chunk.room());
        let Some(mut spare) = pool.take(len.saturating_sub(room)) else { return false };

        for part in parts {
            position += part.len() as u64;
            let mut rest = self.open_chunk.as_mut().map_or(*part, |(_, chunk)| chunk.fill(part));
            while !rest.is_empty() {
                self.close_chunk();
                let at = position - rest.len() as u64;
                let mut chunk = spare.pop().expect("enough chunks were taken");
                rest = chunk.fill(rest);
                self.open_chunk = Some((at, chunk));
            }
        }
        true
    }

    /// Copies the bytes from `position` on; returns how many there were.
    fn copy_to(&self, buffer: &mut [u8], position: u64) -> usize {
        let mut copied = 0;
        for slice in self.slices(position..position + buffer.len() as u64) {
            buffer[copied..][..slice.len()].copy_from_slice(slice);
            copied += slice.len();
        }
        copied
    }

    fn truncate(&mut self, len: u64) {
        self.close_chunk();
        self.parts.retain(|(at, _)| *at < len);
        self.is_direct &= !self.parts.is_empty();
        if let Some((at, last)) = self.parts.last_mut() {
            last.truncate((len - *at) as usize);
        }
    }
}

impl WriteBehind {
    /// Wraps a file that was opened for buffered I/O.
    pub fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, queue: Mutex::default(), writing: Mutex::new(()) }
    }

    /// Queues an append for a direct write, without a copy. `position` must be the file's length. The caller
    /// bounds the queue.
    pub fn enqueue(&self, parts: impl IntoIterator<Item = Bytes>, mut position: u64) {
        let mut queue = self.queue.lock();
        assert!(queue.range().is_none_or(|queued| queued.end == position), "appends are consecutive");
        queue.close_chunk();
        queue.is_direct = true;

        for part in parts {
            let end = position + part.len() as u64;
            queue.parts.push((position, part));
            position = end;
        }
    }

    /// Copies an append into chunks of `pool`. `position` must be the file's length. Returns false, and
    /// changes nothing, if the queue has to be drained first or the append is better written by itself.
    #[inline]
    pub fn try_buffer(&self, parts: &[&[u8]], position: u64, pool: &Arc<ChunkPool>) -> bool {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut queue = self.queue.lock();
        let queued = queue.range().unwrap_or(position..position);
        assert_eq!(queued.end, position, "appends are consecutive");

        // A buffer that can't join two such appends would save no write.
        let is_small = 2 * len as u64 <= BUFFERED_BYTES_MAX;
        let fits = position + len as u64 <= queued.start + BUFFERED_BYTES_MAX;
        if !is_small || !fits || queue.is_direct {
            return false;
        }

        if let Some((_, chunk)) = &mut queue.open_chunk
            && len <= chunk.room()
        {
            for part in parts {
                chunk.fill(part);
            }
            return true;
        }
        queue.buffer_in_new_chunks(parts, position, pool)
    }

    /// Whether bytes before `end` wait for a write to the page cache.
    pub fn is_buffered_before(&self, end: u64) -> bool {
        let queue = self.queue.lock();
        !queue.is_direct && queue.range().is_some_and(|queued| queued.start < end)
    }

    /// Whether appends wait for a direct write.
    pub fn awaits_direct_write(&self) -> bool {
        self.queue.lock().is_direct
    }

    /// Whether appends wait for a drain.
    pub fn has_queued(&self) -> bool {
        self.queue.lock().range().is_some()
    }

    /// Whether a direct write may be in progress, so that any other change of the file would wait for the
    /// disk. A drain of buffered appends only copies them to the page cache.
    pub fn is_writing_directly(&self) -> bool {
        self.writing.is_locked() && self.awaits_direct_write()
    }

    /// Writes the queued bytes by direct I/O within the budget of their `device`, and waits for the disk. If
    /// all of them were only buffered, they go to the page cache, where readers expect them.
    ///
    /// # Errors
    /// The disk's. The bytes stay queued then.
    pub fn drain_direct(&self, device: Device) -> io::Result<()> {
        self.drain(|queue, range| {
            let pages = whole_pages(&range, self.page_bytes());
            if pages.is_empty() || !queue.is_direct {
                return self.write_buffered(queue, range);
            }

            self.write_buffered(queue, range.start..pages.start)?;
            self.write_pages(device, queue, pages.clone())?;
            self.write_buffered(queue, pages.end..range.end)
        })
    }

    /// Moves the queued bytes into the page cache.
    ///
    /// # Errors
    /// The disk's. The bytes stay queued then.
    pub fn drain_buffered(&self) -> io::Result<()> {
        self.drain(|queue, range| self.write_buffered(queue, range))
    }

    /// The bytes leave the queue only when the file has them, so that a reader always finds them.
    fn drain(&self, write: impl FnOnce(&Queue, Range<u64>) -> io::Result<()>) -> io::Result<()> {
        if !self.has_queued() {
            return Ok(());
        }

        let _writing = self.writing.lock();
        let taken = {
            let mut queue = self.queue.lock();
            queue.close_chunk();
            Queue { parts: queue.parts.clone(), is_direct: queue.is_direct, open_chunk: None }
        };
        let Some(range) = taken.range() else { return Ok(()) };
        write(&taken, range)?;

        // The written parts are still the first ones: a truncation waits for `writing`, and appends only add.
        let mut queue = self.queue.lock();
        queue.parts = queue.parts.split_off(taken.parts.len());
        queue.is_direct &= !queue.parts.is_empty();
        Ok(())
    }

    fn write_buffered(&self, queue: &Queue, range: Range<u64>) -> io::Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let parts: Vec<_> = queue.slices(range.clone()).map(IoSlice::new).collect();
        self.file.write_all_at(&parts, range.start)
    }

    fn write_pages(&self, device: Device, queue: &Queue, pages: Range<u64>) -> io::Result<()> {
        staging::with((pages.end - pages.start) as usize, |staging| {
            pages.clone().step_by(staging.len()).try_for_each(|position| {
                let len = staging.len().min((pages.end - position) as usize);
                queue.copy_to(&mut staging[..len], position);
                self.write_in_steps(device, &staging[..len], position)
            })
        })
    }

    fn write_in_steps(&self, device: Device, pages: &[u8], position: u64) -> io::Result<()> {
        let mut written = 0;
        while written < pages.len() {
            let step = device.begin_step(Bulk::Write, pages.len() - written);
            self.file.write_direct_at(&pages[written..][..step.bytes()], position + written as u64)?;
            written += step.bytes();
        }
        Ok(())
    }
}

const fn whole_pages(range: &Range<u64>, page_bytes: u64) -> Range<u64> {
    range.start.next_multiple_of(page_bytes)..range.end / page_bytes * page_bytes
}

impl DiskFile for WriteBehind {
    fn len(&self) -> io::Result<u64> {
        let queued = self.queue.lock().range();
        queued.map_or_else(|| self.file.len(), |queued| Ok(queued.end))
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let queue = self.queue.lock();
        let in_file = match queue.range() {
            Some(queued) if position >= queued.start => return Ok(queue.copy_to(buffer, position)),
            Some(queued) => buffer.len().min((queued.start - position) as usize),
            None => buffer.len(),
        };
        drop(queue);
        self.file.read_at(&mut buffer[..in_file], position)
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.drain_buffered()?;
        self.file.write_all_at(parts, position)
    }

    fn page_bytes(&self) -> u64 {
        self.file.page_bytes()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut queue = self.queue.lock();
        queue.truncate(len);
        // Bytes that stay queued are not in the file yet, so it must end where they begin.
        let in_file = queue.range().map_or(len, |queued| queued.start);
        drop(queue);
        self.file.set_len(in_file)
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.reserve(position, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn start_writeback(&self, position: u64, len: u64) {
        self.file.start_writeback(position, len);
    }

    fn write_out(&self, len: u64) -> io::Result<()> {
        if self.is_buffered_before(len) {
            self.drain_buffered()?;
        }
        self.file.write_out(len)
    }

    /// Queued bytes don't count, because `sendfile` can't reach them.
    fn is_cached(&self, position: u64, len: u64) -> Option<bool> {
        let is_queued = self.queue.lock().range().is_some_and(|queued| position + len > queued.start);
        if is_queued { Some(false) } else { self.file.is_cached(position, len) }
    }

    fn read_if_cached(&self, buffer: &mut [u8], position: u64) -> Option<bool> {
        let queue = self.queue.lock();
        let queued_from = queue.range().map_or(u64::MAX, |queued| queued.start).max(position);
        let (in_file, in_queue) =
            buffer.split_at_mut((queued_from - position).min(buffer.len() as u64) as usize);
        if !in_queue.is_empty() && queue.copy_to(in_queue, queued_from) < in_queue.len() {
            return Some(false);
        }
        drop(queue);

        if in_file.is_empty() { Some(true) } else { self.file.read_if_cached(in_file, position) }
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, FsDisk, OpenMode};
    use proptest::prelude::*;

    fn open(dir: &tempfile::TempDir) -> WriteBehind {
        let mode = OpenMode { create: true, ..OpenMode::default() };
        WriteBehind::new(FsDisk.open(&dir.path().join("file"), mode).expect("opens"))
    }

    fn pattern(range: Range<u64>) -> Bytes {
        range.map(|at| (at % 251) as u8 + 1).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn it_reads_like_a_plain_file(
            steps in prop::collection::vec((0..13, prop_oneof![0..20_000u64, Just(rustix::param::page_size() as u64), Just(0)]), 1..24),
        ) {
            let dir = tempfile::tempdir().expect("a directory");
            let (file, mut model) = (open(&dir), Vec::new());
            let pool = ChunkPool::new(32 << 10);
            for (step, len) in steps {
                let (bytes, end) = (pattern(len..2 * len), model.len() as u64);
                match step {
                    0 => file.drain_direct(Device::unknown()).expect("written"),
                    1 => file.drain_buffered().expect("written"),
                    2 => {
                        model.truncate(end.saturating_sub(len) as usize);
                        file.set_len(model.len() as u64).expect("truncated");
                    }
                    3 => file.write_out(len).expect("written"),
                    4 | 5 => file.enqueue([bytes.clone()], end),
                    7.. if file.try_buffer(&[&bytes], end, &pool) => {}
                    _ => file.write_all_at(&[IoSlice::new(&bytes)], end).expect("written"),
                }
                if step >= 4 {
                    model.extend_from_slice(&bytes);
                }
                prop_assert_eq!(file.len().expect("a length"), model.len() as u64);
                let from = model.len().min(len as usize);
                let mut found = vec![0; model.len() - from];
                file.read_exact_at(&mut found, from as u64).expect("read");
                prop_assert!(found == model[from..]);

                found.fill(0);
                if file.read_if_cached(&mut found, from as u64) == Some(true) {
                    prop_assert!(found == model[from..]);
                }
            }
            file.drain_direct(Device::unknown()).expect("written");
            prop_assert!(std::fs::read(dir.path().join("file")).expect("read") == model);
            pool.shrink();
            prop_assert!(!pool.has_memory());
        }
    }

    #[test]
    fn a_direct_write_shares_no_page_of_any_size() {
        assert_eq!(whole_pages(&(100..140_000), 4096), 4096..139_264);
        assert_eq!(whole_pages(&(100..140_000), 65_536), 65_536..131_072);
        assert!(whole_pages(&(4096..70_000), 65_536).is_empty());
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(open(&dir).page_bytes(), rustix::param::page_size() as u64);
    }

    #[test]
    fn a_reader_beside_direct_writes_sees_no_stale_page() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = open(&dir);
        let all = pattern(0..6 << 20);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let (large, small) = all.split_at(2_500_000);
                for part in [large].into_iter().chain(small.chunks(30_011)) {
                    file.enqueue([all.slice_ref(part)], file.len().expect("a length"));
                    file.drain_direct(Device::unknown()).expect("written");
                }
            });
            while !writer.is_finished() {
                let end = file.len().expect("a length") as usize;
                let from = end.saturating_sub(100_000);
                let mut found = vec![0; end - from];
                file.read_exact_at(&mut found, from as u64).expect("read");
                assert!(found == all[from..end], "before {end}");
            }
        });
        assert!(std::fs::read(dir.path().join("file")).expect("read") == all);
    }
}
