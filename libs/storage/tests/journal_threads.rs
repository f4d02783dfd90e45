//! Cumulative appends on a journal with real threads, which an inline journal can't show: who wakes a thread,
//! and which appends share a write.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_storage::journal::{
    AppendListener, AppendMark, Entry, Journal, JournalError, JournalOptions, Replayed, Space, wake_deferred,
    with_one_wakeup,
};

/// Only a lost wake-up takes this long.
const DEADLINE: Duration = Duration::from_secs(60);

struct DurableEnds(Sender<i64>);

impl AppendListener for DurableEnds {
    fn durable(&self, mark: AppendMark) {
        self.0.send(mark.end).expect("the test listens");
    }

    fn failed(&self, error: JournalError) {
        panic!("{error}");
    }
}

struct Appender {
    listener: Arc<DurableEnds>,
    ends: Receiver<i64>,
}

impl Appender {
    fn new() -> Self {
        let (sender, ends) = channel();
        Self { listener: Arc::new(DurableEnds(sender)), ends }
    }

    /// Appends an entry for each of `lengths`, whose bytes are all `end`.
    fn append(&self, journal: &Journal, end: u8, lengths: &[usize]) {
        let mark = AppendMark { end: end.into(), bytes: 1 };
        journal.append_cumulative(self.listener.clone(), mark, |sink| {
            lengths.iter().try_for_each(|length| sink.push(&[end], &Bytes::from(vec![end; *length])))
        });
    }

    fn wait_for(&self, end: i64) {
        while self.ends.recv_timeout(DEADLINE).expect("a thread of the journal was woken") < end {}
    }
}

fn open(disk: &SimDisk, visit: &mut dyn FnMut(Replayed)) -> Journal {
    let options = JournalOptions { space: Space::Chain, file_bytes: 1 << 20, ..JournalOptions::default() };
    Journal::open(Arc::new(disk.clone()), Path::new("/journal"), options, None, visit).expect("opens")
}

fn new_journal() -> Journal {
    open(&SimDisk::new(1, Faults::default()), &mut |_| ())
}

#[test]
fn each_journal_of_a_request_is_woken_however_the_request_ends() {
    let journals = [new_journal(), new_journal()];
    let appenders = [Appender::new(), Appender::new()];

    for end in 1..=100 {
        let request = || {
            for (appender, journal) in appenders.iter().zip(&journals) {
                appender.append(journal, end, &[10]);
            }
            if end % 10 == 0 {
                std::panic::resume_unwind(Box::new(()));
            }
        };
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| with_one_wakeup(request)));

        for appender in &appenders {
            appender.wait_for(end.into());
        }
    }
}

#[test]
fn a_deferred_wakeup_delays_no_other_thread() {
    let journal = new_journal();
    let deferring = Appender::new();

    for end in 1..=50 {
        with_one_wakeup(|| {
            deferring.append(&journal, end, &[10]);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let other = Appender::new();
                    other.append(&journal, end, &[10]);
                    other.wait_for(end.into());
                });
            });
        });
    }
}

#[test]
fn a_request_can_wait_for_its_own_appends() {
    let journal = new_journal();
    let appender = Appender::new();

    for end in (1..=100).step_by(2) {
        with_one_wakeup(|| {
            appender.append(&journal, end, &[10]);
            wake_deferred();
            appender.wait_for(end.into());

            appender.append(&journal, end + 1, &[10]);
            let (done, written) = channel();
            let entry = Entry { head: vec![0], body: Bytes::new() };
            journal.append(vec![entry], Box::new(move |_| done.send(()).expect("awaited"))).expect("fits");
            written.recv_timeout(DEADLINE).expect("a plain append wakes a thread at once");
        });
    }
}

#[test]
fn joined_appends_are_replayed_as_their_own_entries_in_order() {
    let disk = SimDisk::new(1, Faults::default());
    let journal = open(&disk, &mut |_| ());
    let appender = Appender::new();

    // Bodies that are copied, that are kept by reference, and that fill more than one run.
    let shapes: [&[usize]; 4] = [&[0], &[600, 4096], &[4097, 1], &[40_000, 40_000, 70_000]];
    let mut appended = Vec::new();
    with_one_wakeup(|| {
        for (end, lengths) in (1..=20).zip(shapes.into_iter().cycle()) {
            appender.append(&journal, end, lengths);
            appended.extend(lengths.iter().map(|length| Bytes::from(vec![end; 1 + length])));
        }
    });
    appender.wait_for(20);
    journal.close();

    let mut replayed = Vec::new();
    open(&disk, &mut |found| {
        let Replayed::Group { entries, .. } = found else { panic!("corruption") };
        replayed.extend(entries);
    });
    assert!(replayed == appended, "{} of {} entries", replayed.len(), appended.len());
}
