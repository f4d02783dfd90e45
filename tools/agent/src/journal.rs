//! systemd's journal, through `journalctl -o json`: each entry is a record, its cursor the position. Whenever
//! the program ends, it is started again after the last cursor.
//!
//! Recent versions of `journalctl --follow` show only the current boot, and skip its first entry after a
//! cursor of an earlier boot. So each round first reads to the end without `--follow`.
//!
//! | file | job |
//! |---|---|
//! | `cursor` | what the cursor of an entry tells |
//! | `gaps` | finds the entries that journald has deleted unread |
//! | `checks` | warns of what would cost entries without an error |

mod checks;
mod cursor;
mod gaps;

use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_runtime::options;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{ChildStderr, Command};
use tokio::sync::{mpsc, watch};

use self::gaps::{Gaps, Missing, Step};
use crate::config::{Journal, Key};
use crate::filter::Filter;
use crate::item::{FileBatch, Item, Origin, Stamp};
use crate::journal_selection::Selection;
use crate::loss::log_loss;
use crate::status::{Status, add};
use crate::{framing, headers};

/// The pause before `journalctl` is restarted.
const PAUSE: Duration = Duration::from_secs(2);
/// A `journalctl` that has run this long has recovered, even if no entry has come.
const RECOVERED_AFTER: Duration = Duration::from_secs(5);
/// Bytes read at a time; the entries in them form one batch.
const CHUNK: usize = 64 * 1024;
/// How long a batch with a hole in its numbers waits for entries that are out of order.
const REORDER_WAIT: Duration = Duration::from_millis(500);
/// A batch of this many items waits for no further entry.
const HELD_LIMIT: usize = 1_024;
/// The longest entry, as JSON. Only core dumps are longer.
const ENTRY_LIMIT: u64 = 64 * 1024 * 1024;
/// Bytes of `journalctl`'s stderr that are kept.
const STDERR_LIMIT: usize = 1_024;
/// How long its stderr must be quiet before it is reported. A failure ends the program sooner, and is
/// reported as such.
const STDERR_QUIET: Duration = Duration::from_millis(500);
/// The end of the error with which some versions of `journalctl` refuse `--follow --merge`.
const MERGE_REFUSED: &str = "with --merge is not supported";

/// How one run of `journalctl` reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// To the end, as the agent's last run.
    Once,
    /// To the end, before following.
    CatchUp,
    Follow,
}

/// How far the journal is read.
struct Position {
    /// The last entry that was handed to the sender.
    cursor: Option<Arc<str>>,
    gaps: Gaps,
}

/// Why a run of `journalctl` is given up.
enum Abort {
    /// The entries' numbers have jumped, and only a new run can tell whether entries were deleted.
    Jump,
    Failed(io::Error),
}

impl From<io::Error> for Abort {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

/// One `[[journal]]`.
#[derive(Debug)]
pub struct Follower {
    pub options: Journal,
    pub selection: Selection,
    pub filter: Filter,
    pub headers: headers::Fixed,
    /// Its name in faults and in the log.
    pub input: Arc<str>,
    /// The key of its saved position.
    pub cursor_key: Arc<str>,
    /// The time of day of the section's first start.
    pub since: Duration,
    /// Whether no earlier run has checked the section's units.
    pub is_new: bool,
    pub topic: TopicName,
    pub host: String,
    /// Where records go: a journal can be read again, as files can.
    pub batches: mpsc::Sender<FileBatch>,
    pub status: Arc<Status>,
    /// The longest text of a record.
    pub limit: usize,
    /// Set when the last run has reached the journal's end.
    pub is_finished: Arc<AtomicBool>,
}

impl Follower {
    /// Follows from after `cursor` until `finishing` is set, and then reads to the end. With `once` it does
    /// only the latter.
    pub async fn run(self, cursor: Option<Arc<str>>, once: bool, mut finishing: watch::Receiver<bool>) {
        let mut finishing_check = finishing.clone();
        let reading = async {
            let is_whole = self.check_access().await && !self.has_path();
            let mut position = Position { cursor, gaps: Gaps::new(is_whole.then_some(self.since)) };
            if !once {
                tokio::select! {
                    () = self.follow(&mut position) => return,
                    true = async { finishing.wait_for(|is_set| *is_set).await.is_ok() } => {}
                }
            }

            match self.read(&mut position, Mode::Once).await {
                Ok(()) => self.is_finished.store(true, Ordering::Relaxed),
                Err(error) => self.status.faults.report(&self.input, format!("journalctl failed: {error}")),
            }
        };

        let checking = async {
            if self.is_new {
                self.check_units().await;
            }
            if self.has_path() && !self.check_hosts().await && !once {
                tokio::select! {
                    () = self.watch_hosts() => {}
                    _ = async { finishing_check.wait_for(|is_set| *is_set).await.is_ok() } => {}
                }
            }
        };
        tokio::join!(checking, reading);
    }

    /// Follows until the sender stops. If this is cancelled, `position` is after the last sent batch.
    async fn follow(&self, position: &mut Position) {
        loop {
            if let Err(error) = self.round(position).await {
                let reason = format!("journalctl failed: {error}; it will be started again");
                self.status.faults.report(&self.input, reason);
            }
            if self.batches.is_closed() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads to the end, and then follows if that skips nothing. Otherwise the next round polls.
    async fn round(&self, position: &mut Position) -> io::Result<()> {
        self.read(position, Mode::CatchUp).await?;

        if self.has_path() || position.cursor.as_deref().is_none_or(is_of_this_boot) {
            self.read(position, Mode::Follow).await?;
        }
        Ok(())
    }

    /// Whether the journal is given by its files, and so may be another machine's.
    fn has_path(&self) -> bool {
        !self.options.files.is_empty() || self.options.directory.is_some()
    }

    /// The command with the arguments that name the journal.
    fn journalctl(&self) -> Command {
        let mut command = Command::new("journalctl");
        command.arg("--no-pager").env("SYSTEMD_COLORS", "0");
        for file in &self.options.files {
            command.arg(format!("--file={}", file.display()));
        }
        if let Some(directory) = &self.options.directory {
            command.arg(format!("--directory={}", directory.display()));
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    fn command(&self, cursor: Option<&str>, mode: Mode) -> Command {
        let mut command = self.journalctl();
        command.args(["--output=json", "--all", "--quiet"]);
        if mode == Mode::Follow {
            command.args(["--follow", "--no-tail"]);
            // Another machine can boot while we follow. `--merge` shows all boots, but without a path it
            // would also add the journals that this machine has received from others.
            if self.has_path() {
                command.arg("--merge");
            }
        }
        if let Some(cursor) = cursor {
            command.arg(format!("--cursor={cursor}"));
        }
        command
    }

    /// Reads until `journalctl` ends or the sender stops.
    async fn read(&self, position: &mut Position, mode: Mode) -> io::Result<()> {
        loop {
            match self.run_journalctl(position, mode).await {
                Ok(()) => return Ok(()),
                Err(Abort::Failed(error)) => return Err(error),
                Err(Abort::Jump) => {}
            }
        }
    }

    async fn run_journalctl(&self, position: &mut Position, mode: Mode) -> Result<(), Abort> {
        let mut child = self.command(position.cursor.as_deref(), mode).spawn()?;
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
        let message = tokio::select! {
            outcome = async { tokio::try_join!(self.entries(stdout, position, mode), self.warnings(stderr)) } => outcome?.1,
            () = self.batches.closed() => return Ok(()),
        };

        let exit = child.wait().await?;
        if exit.success() {
            self.report_warnings(&message);
            self.report_if_empty(position.cursor.as_deref());
            return Ok(());
        }
        if message.contains(MERGE_REFUSED) {
            // Each round still catches up.
            return Ok(());
        }
        if message.contains("seek to cursor: Invalid argument") && mode != Mode::Once {
            tracing::warn!(input = %self.input, "the saved cursor is invalid; the journal is read from its start");
            position.cursor = None;
        }
        Err(io::Error::other(format!("{message} ({exit})").trim_start().to_owned()).into())
    }

    async fn entries(
        &self,
        stdout: impl AsyncRead + Unpin,
        position: &mut Position,
        mode: Mode,
    ) -> Result<(), Abort> {
        let mut stdout = BufReader::with_capacity(CHUNK, stdout);
        let mut has_recovered = false;
        let mut previous: Option<Arc<str>> = None;
        let mut items = Vec::new();
        let mut held_until = None;
        loop {
            if !has_recovered && tokio::time::timeout(RECOVERED_AFTER, stdout.fill_buf()).await.is_err() {
                self.report_if_empty(position.cursor.as_deref());
                has_recovered = true;
            }

            let Some(line) = self.next_line(&mut stdout).await? else { return Ok(()) };
            let mut has_jumped = false;
            if let Some((entry, cursor)) = parse(&line) {
                let step = match &previous {
                    None => position.gaps.first(position.cursor.as_deref(), &cursor),
                    Some(previous) => {
                        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
                        position.gaps.next(previous, &cursor, now, mode == Mode::Follow)
                    }
                };
                has_jumped = step == Step::Restart;
                if step == Step::Take {
                    self.take(line, entry, Arc::clone(&cursor), &mut items);
                }
                if !has_jumped {
                    previous = Some(cursor);
                }
            }

            // Without a whole line in the buffer the next read may block, or end the stream.
            if !items.is_empty() && (has_jumped || !stdout.buffer().contains(&b'\n')) {
                // The batch's cursor passes the hole for good, so the hole must be filled or counted first.
                if position.gaps.awaits_entries() && !has_jumped && items.len() < HELD_LIMIT {
                    let deadline = *held_until.get_or_insert_with(|| Instant::now() + REORDER_WAIT);
                    if has_output_by(&mut stdout, deadline).await {
                        continue;
                    }
                }

                held_until = None;
                self.status.faults.clear(&self.input);
                has_recovered = true;
                self.report_missing(position.gaps.take_missing());

                let batch = FileBatch { items: std::mem::take(&mut items), waiting_since: Instant::now() };
                if self.batches.send(batch).await.is_err() {
                    return Ok(());
                }
                position.cursor.clone_from(&previous);
            }
            if has_jumped {
                return Err(Abort::Jump);
            }
        }
    }

    /// The next line without its end, or as much as an entry may have.
    async fn next_line(&self, stdout: &mut BufReader<impl AsyncRead + Unpin>) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let length = stdout.take(ENTRY_LIMIT).read_until(b'\n', &mut line).await?;
        if length == 0 {
            return Ok(None);
        }
        if length as u64 == ENTRY_LIMIT && line.starts_with(b"{") {
            add(&self.status.records_refused, 1);
            let reason = format!("an entry of more than {ENTRY_LIMIT} bytes was left out");
            self.status.faults.report_loss(&format!("{} entries", self.input), reason);
        }

        line.pop_if(|byte| *byte == b'\n');
        Ok(Some(line))
    }

    /// Reports deleted entries. Call it before the entries after them are sent, whose cursor passes the gap.
    fn report_missing(&self, missing: Missing) {
        if missing == Missing::default() {
            return;
        }

        add(&self.status.records_dropped, missing.entries.saturating_add(u64::from(missing.has_unknown)));
        log_loss!(
            WARN,
            input = %self.input,
            entries = Some(missing.entries).filter(|entries| *entries > 0),
            "the journal no longer has entries that were not read, or may not have been; raise SystemMaxUse or \
             RuntimeMaxUse in journald.conf, and set Storage=persistent"
        );
    }

    /// Reports what a running `journalctl` writes to stderr. Returns what it wrote just before it ended.
    async fn warnings(&self, mut stderr: ChildStderr) -> Result<String, Abort> {
        let mut message = Vec::new();
        let mut chunk = [0; STDERR_LIMIT];
        let one_line = |message: &[u8]| {
            String::from_utf8_lossy(message).split_whitespace().collect::<Vec<_>>().join(" ")
        };
        loop {
            tokio::select! {
                count = stderr.read(&mut chunk) => match count? {
                    0 => return Ok(one_line(&message)),
                    count => {
                        message.extend_from_slice(&chunk[..count]);
                        message.drain(..message.len().saturating_sub(STDERR_LIMIT));
                    }
                },
                () = tokio::time::sleep(STDERR_QUIET), if !message.is_empty() => {
                    self.report_warnings(&one_line(&std::mem::take(&mut message)));
                }
            }
        }
    }

    /// Reports an empty result, because with JSON output `journalctl` is silent about journals that it can't
    /// find.
    fn report_if_empty(&self, cursor: Option<&str>) {
        match cursor {
            Some(_) => self.status.faults.clear(&self.input),
            None => {
                let reason = "journalctl finds no entry; check the path, and that this user is in the group systemd-journal";
                self.status.faults.report(&self.input, reason);
            }
        }
    }

    fn report_warnings(&self, message: &str) {
        if !message.is_empty() {
            self.status
                .faults
                .report(&format!("{} warnings", self.input), format!("journalctl said: {message}"));
        }
    }

    fn take(&self, mut line: Vec<u8>, mut entry: Value, cursor: Arc<str>, items: &mut Vec<Item>) {
        let sequence = cursor::sequence_number(&cursor).unwrap_or(0);
        let origin = Origin::Journal { input: Arc::clone(&self.cursor_key), cursor };

        let is_left_out = !self.selection.selects(&entry)
            || (!self.options.drop.is_empty() && is_dropped(&entry["MESSAGE"], &self.filter));
        if is_left_out {
            self.status.count_filtered(line.len());
            items.push(Item::position(origin));
            return;
        }

        add(&self.status.bytes_read, line.len() as u64);
        if !self.options.mask.is_empty() && mask_entry(&mut entry, &self.filter) {
            line = entry.to_string().into_bytes();
        }

        let text = |name: &str| entry.get(name).and_then(Value::as_str);
        let unit = text("_SYSTEMD_UNIT").or_else(|| text("SYSLOG_IDENTIFIER")).unwrap_or("journal");
        let micros: Option<i64> = text("__REALTIME_TIMESTAMP").and_then(|text| text.parse().ok());
        let time = micros.map_or_else(options::now, |micros| Timestamp::new(micros / 1_000));
        let path = if matches!(self.options.key, Key::Unset | Key::Path) { unit } else { "journal" };
        let stamp = Stamp::new(self.topic.clone(), &self.host, path, self.options.key, &self.headers);
        let mut entry_headers = vec![("unit", Bytes::copy_from_slice(unit.as_bytes()))];
        entry_headers.extend(
            text("PRIORITY").map(|severity| ("severity", Bytes::copy_from_slice(severity.as_bytes()))),
        );

        let mut stamper = stamp.at(time);
        for frame in framing::split(line.into(), self.limit) {
            add(&self.status.records_read, 1);
            let headers = entry_headers.iter().cloned().chain(frame.piece_header());
            // Only the last piece carries the cursor, so a restart repeats an entry that is delivered in
            // part.
            let origin = if frame.last { origin.clone() } else { Origin::None };
            items.push(Item { origin, ..stamper.item(frame.text, sequence, headers) });
        }
    }
}

/// Waits for further output. Returns false at its end, and once `deadline` has passed.
async fn has_output_by(stdout: &mut BufReader<impl AsyncRead + Unpin>, deadline: Instant) -> bool {
    let output = tokio::time::timeout_at(deadline.into(), stdout.fill_buf());
    Instant::now() < deadline && matches!(output.await, Ok(Ok([_, ..])))
}

/// An entry with its cursor. Other lines are notes such as "-- No entries --", or half an entry that the next
/// run repeats.
fn parse(line: &[u8]) -> Option<(Value, Arc<str>)> {
    let entry: Value = serde_json::from_str(&String::from_utf8_lossy(line)).ok()?;
    let cursor = Arc::from(entry["__CURSOR"].as_str()?);
    Some((entry, cursor))
}

/// The bytes of a field's value: `journalctl` prints text as a string, and anything else as a list of
/// numbers.
fn field_bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Array(numbers) => numbers.iter().map(|number| u8::try_from(number.as_u64()?).ok()).collect(),
        _ => None,
    }
}

/// Whether the filter drops an entry with this `MESSAGE`.
fn is_dropped(message: &Value, filter: &Filter) -> bool {
    field_bytes(message).is_some_and(|bytes| filter.drops(&bytes))
}

/// Masks each field by itself, so that the record stays JSON and patterns see no escapes. The fields with the
/// entry's address and time, which begin with two underscores, stay. Returns whether anything was masked.
fn mask_entry(entry: &mut Value, filter: &Filter) -> bool {
    let mut has_masked = false;
    for (name, value) in entry.as_object_mut().into_iter().flatten() {
        if !name.starts_with("__") {
            has_masked |= mask_field(value, filter);
        }
    }
    has_masked
}

fn mask_field(value: &mut Value, filter: &Filter) -> bool {
    let Some(bytes) = field_bytes(value).map(Bytes::from) else {
        // A field that occurs several times has a list of values.
        let mut has_masked = false;
        for value in value.as_array_mut().into_iter().flatten() {
            has_masked |= mask_field(value, filter);
        }
        return has_masked;
    };

    let masked = filter.mask(bytes.clone());
    if masked == bytes {
        return false;
    }
    *value = if value.is_string() { String::from_utf8_lossy(&masked).into() } else { masked.to_vec().into() };
    true
}

/// Whether a cursor names an entry of the running kernel.
fn is_of_this_boot(cursor: &str) -> bool {
    loggos_platform::machine::boot_id().is_some_and(|id| cursor::is_of_boot(cursor, &id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// Reads two outputs of `journalctl` with these entry numbers. Returns the sizes of the batches, and the
    /// entries that count as dropped. Unless the program `has_ended`, it is silent after the second output.
    async fn read_outputs(outputs: [&[u64]; 2], has_ended: bool) -> (Vec<usize>, u64) {
        let (batches, mut received) = mpsc::channel(8);
        let follower = Follower {
            options: serde_json::from_str("{}").unwrap(),
            selection: Selection::new(&[], None).unwrap(),
            filter: Filter::default(),
            headers: Arc::default(),
            input: "journal".into(),
            cursor_key: "journal".into(),
            since: Duration::ZERO,
            is_new: false,
            topic: Config::default().topic_of(None),
            host: "web1".to_owned(),
            batches,
            status: Arc::default(),
            limit: CHUNK,
            is_finished: Arc::default(),
        };

        let entry = |number: &u64| format!("{{\"__CURSOR\":\"s=1;i={number:x};b=1;m=1;t=1;x=0\"}}\n");
        let [first, second] = outputs.map(|numbers| String::from_iter(numbers.iter().map(entry)));
        let (writer, silence) = tokio::io::duplex(1);
        let mut writer = (!has_ended).then_some(writer);
        let stdout = first.as_bytes().chain(second.as_bytes()).chain(silence);
        let mut position = Position { cursor: None, gaps: Gaps::new(Some(Duration::ZERO)) };

        let receiving = async {
            let mut sizes = Vec::new();
            while sizes.iter().sum::<usize>() < outputs.concat().len() {
                sizes.push(received.recv().await.unwrap().items.len());
            }
            drop(writer.take());
            sizes
        };
        let (outcome, sizes) = tokio::join!(follower.entries(stdout, &mut position, Mode::Follow), receiving);
        assert!(outcome.is_ok());
        (sizes, follower.status.records_dropped.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn a_batch_waits_only_for_a_hole_and_counts_one_that_stays() {
        for has_ended in [true, false] {
            assert_eq!(read_outputs([&[1, 2], &[3]], has_ended).await, (vec![2, 1], 0));
            assert_eq!(read_outputs([&[1, 3], &[2]], has_ended).await, (vec![3], 0));
            assert_eq!(read_outputs([&[1, 5], &[2]], has_ended).await, (vec![3], 2));
        }
    }

    #[test]
    fn each_form_of_a_field_is_masked_and_the_cursor_is_not() {
        let filter = Filter::new(&[], &[r"s=(?<secret>\S+)".to_owned()]).unwrap();
        let mut entry = serde_json::json!({"__CURSOR": "s=1", "MESSAGE": "s=\"a\" b", "RAW": b"\x1bs=a", "TWICE": ["s=a", "b"]});
        assert!(mask_entry(&mut entry, &filter));
        assert_eq!(
            entry,
            serde_json::json!({"__CURSOR": "s=1", "MESSAGE": "s=*** b", "RAW": b"\x1bs=*", "TWICE": ["s=*", "b"]})
        );
    }
}
