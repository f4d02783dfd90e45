//! A partition's manifest, its transitions, and the recovery after an interrupted run. Pure.
//!
//! A file is *declared* in the manifest before it becomes visible, and *committed* after. So whatever kills a
//! run, at most one file is uncertain, and its offsets are known: the next run checks whether it exists, or
//! writes it again. Two runs that both assume to own a partition can't write the same records twice: the
//! manifest is changed by compare-and-set, and the loser stops. With time directories, a declared span has
//! one file of the same name in each directory that its records belong to.

use std::ops::Range;

use loggos_client::EpochHistory;
use loggos_protocol::ids::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::layout::{Layout, Period};

/// The version of a manifest with the default layout.
const PLAIN_VERSION: u32 = 1;
/// The version with any other layout, so that a release without layouts adds no files.
const LAYOUT_VERSION: u32 = 2;
/// The version with `--decode`, for the same reason.
const VERSION: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{first} to {next} is not a valid range of offsets for a file")]
    InvalidSpan { first: i64, next: i64 },
    #[error("it has version {0}, and this program knows {known}", known = VERSION)]
    Version(u32),
    #[error("its offsets contradict one another")]
    Inconsistent,
}

/// Why a partition can't be loaded into its directory. Each message follows the partition's name.
#[derive(Debug, thiserror::Error)]
pub enum PartitionError {
    #[error("has a manifest that can't be read: {0}")]
    InvalidManifest(#[source] ManifestError),
    #[error("has files and no manifest: load into another directory")]
    NoManifest,
    #[error("holds {found} files: load {requested} elsewhere")]
    OtherFormat { found: String, requested: String },
    #[error(
        "was loaded from another topic (or one that has been deleted and made again): load with another --to, or \
         move the directory {0} away to begin again"
    )]
    OtherTopic(String),
    #[error("was loaded with another {flag}: leave the flag out, or load into another directory")]
    OtherLayout { flag: &'static str },
    #[error("was loaded {0} --decode: do the same, or load into another directory")]
    OtherDecoding(&'static str),
    #[error("declares a file with columns that _schema/_manifest.json lacks: use --rewind beginning")]
    ColumnsLost,
}

/// The offsets that one file covers, and the turn in which it was declared: no name is given twice, so that a
/// run that is late in removing a file can't remove another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "(i64, i64, u64)", try_from = "(i64, i64, u64)")]
pub struct Span {
    pub first: Offset,
    /// The offset after the last.
    pub next: Offset,
    /// The turn of the manifest that declared it.
    pub turn: u64,
}

impl From<Span> for (i64, i64, u64) {
    fn from(span: Span) -> Self {
        (span.first.raw(), span.next.raw(), span.turn)
    }
}

impl TryFrom<(i64, i64, u64)> for Span {
    type Error = ManifestError;

    fn try_from((first, next, turn): (i64, i64, u64)) -> Result<Self, ManifestError> {
        if first < 0 || first >= next {
            return Err(ManifestError::InvalidSpan { first, next });
        }
        Ok(Self { first: Offset::new(first), next: Offset::new(next), turn })
    }
}

impl Span {
    pub fn name(self, extension: &str) -> String {
        format!("{:020}-{:020}-{}.{extension}", self.first.raw(), self.next.raw(), self.turn)
    }

    /// Parses a name, which may have directories in front; `None` for files that no load wrote.
    pub fn parse(name: &str, extension: &str) -> Option<Self> {
        let stem = name.rsplit('/').next()?.strip_suffix(extension)?.strip_suffix('.')?;
        let [first, next, turn] = stem.split('-').collect::<Vec<&str>>().try_into().ok()?;
        let offset = |text: &str| {
            let digits = text.len() == 20 && text.bytes().all(|byte| byte.is_ascii_digit());
            if digits { text.parse::<i64>().ok() } else { None }
        };
        Self::try_from((offset(first)?, offset(next)?, turn.parse().ok()?)).ok()
    }
}

/// The partition that a manifest describes, and the format of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub topic: String,
    /// The topic id, which changes when it is recreated. Empty if brokers don't report it.
    pub topic_id: String,
    pub partition: i32,
    /// The file name extension.
    pub format: String,
    /// Directories and column types.
    #[serde(default)]
    pub layout: Layout,
    /// How many partitions the topic had at the first load. `--since` doesn't skip records of later ones.
    pub initial_partitions: Option<i32>,
}

/// How far a partition is loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    #[serde(flatten)]
    subject: Subject,
    /// The run that wrote it last.
    run: String,
    /// Counts what that run wrote: no two manifests are equal.
    turn: u64,
    /// The next offset to load: everything before it is in committed files.
    next: i64,
    /// The file that becomes visible now, and how many records it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<Span>,
    #[serde(default)]
    pending_records: u64,
    /// The version of the column tree in the file that was declared last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<u64>,
    /// Files and records that were committed, including those that a rewind removed.
    files: u64,
    records: u64,
    /// In a compacted topic: the records from `next` on were written after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unloaded_since: Option<Timestamp>,
    /// The leader epochs of the records up to `written_end`. Releases up to 0.8.0 store none.
    #[serde(skip_serializing_if = "Option::is_none")]
    epochs: Option<EpochHistory>,
    /// The offset from which the topic has truncated records that are loaded. Only a rewind clears it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated_at: Option<Offset>,
    /// The offsets of the unreadable batches that `--skip-batch` has left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<Range<Offset>>,
}

/// The repairs that an interrupted run has made necessary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// Files to set aside, since a rewind has moved the manifest before them; the last one first.
    pub remove: Vec<Span>,
    /// The declared file is visible, so that only its commit is missing.
    pub commit: bool,
    /// The declared file isn't visible: these offsets come first, as one file.
    pub repeat: Option<Span>,
}

impl Manifest {
    /// The manifest of a partition that is not loaded yet.
    pub fn begun(subject: Subject, run: &str, start: Offset) -> Self {
        let run = run.to_owned();
        let next = start.raw();
        Self {
            version: match subject.layout {
                Layout { decoded: true, .. } => VERSION,
                layout if layout == Layout::default() => PLAIN_VERSION,
                _ => LAYOUT_VERSION,
            },
            subject,
            run,
            turn: 0,
            next,
            pending: None,
            pending_records: 0,
            columns: None,
            files: 0,
            records: 0,
            unloaded_since: None,
            epochs: None,
            truncated_at: None,
            skipped: Vec::new(),
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        let manifest: Self = serde_json::from_slice(bytes)?;
        if !(PLAIN_VERSION..=VERSION).contains(&manifest.version) {
            return Err(ManifestError::Version(manifest.version));
        }
        let overlaps = manifest.pending.is_some_and(|pending| pending.first.raw() < manifest.next);
        if manifest.next < 0 || overlaps {
            return Err(ManifestError::Inconsistent);
        }
        Ok(manifest)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(self).expect("numbers and texts are JSON");
        bytes.push(b'\n');
        bytes
    }

    /// Checks that the manifest describes `subject`.
    pub fn is_of(&self, subject: &Subject) -> Result<(), PartitionError> {
        let ours = &self.subject;
        if ours.format != subject.format {
            return Err(PartitionError::OtherFormat {
                found: ours.format.clone(),
                requested: subject.format.clone(),
            });
        }
        let another =
            !ours.topic_id.is_empty() && !subject.topic_id.is_empty() && ours.topic_id != subject.topic_id;
        if another || ours.topic != subject.topic || ours.partition != subject.partition {
            return Err(PartitionError::OtherTopic(subject.topic.clone()));
        }
        if ours.layout.decoded != subject.layout.decoded {
            return Err(PartitionError::OtherDecoding(if ours.layout.decoded { "with" } else { "without" }));
        }
        if ours.layout != subject.layout {
            let flag =
                if ours.layout.text == subject.layout.text { "--partition-by" } else { "--column-type" };
            return Err(PartitionError::OtherLayout { flag });
        }
        Ok(())
    }

    pub const fn subject(&self) -> &Subject {
        &self.subject
    }

    /// With the number of partitions filled in, if it had none.
    pub fn with_initial_partitions(mut self, count: Option<i32>) -> Self {
        self.subject.initial_partitions = self.subject.initial_partitions.or(count);
        self
    }

    /// The next offset to load.
    pub const fn next(&self) -> Offset {
        Offset::new(self.next)
    }

    /// The offset after all that may be visible, which includes the declared file.
    pub fn written_end(&self) -> Offset {
        self.pending.map_or(self.next(), |pending| pending.next)
    }

    /// The position at `written_end`. Epochs that were stored beside another offset don't count.
    pub fn epochs(&self) -> EpochHistory {
        match &self.epochs {
            Some(epochs) if epochs.end() == self.written_end() => epochs.clone(),
            _ => EpochHistory::at(self.written_end()),
        }
    }

    /// With what `fetched` knows of the epochs up to `written_end`.
    pub fn with_epochs(self, fetched: &EpochHistory) -> Self {
        Self { epochs: Some(fetched.moved_to(self.written_end())), ..self }
    }

    /// Whether any run has committed a file.
    pub const fn has_files(&self) -> bool {
        self.files > 0
    }

    /// The file that is declared and not committed.
    pub const fn pending(&self) -> Option<Span> {
        self.pending
    }

    /// How many records the declared file was declared with.
    pub const fn pending_records(&self) -> u64 {
        self.pending_records
    }

    /// Taken over by `run`, so that an earlier owner loses its next compare-and-set.
    pub fn claimed(&self, run: &str) -> Self {
        Self { run: run.to_owned(), turn: self.turn + 1, ..self.clone() }
    }

    /// A file of these offsets becomes visible after this, with so many records.
    pub fn declared(
        &self,
        run: &str,
        Range { start: first, end: next }: Range<Offset>,
        records: u64,
    ) -> Self {
        assert!(self.pending.is_none(), "one file at a time");
        assert!(first >= self.next() && first < next, "no offset is loaded twice");
        let mut declared = self.claimed(run);
        declared.pending = Some(Span { first, next, turn: declared.turn });
        declared.pending_records = records;
        declared
    }

    /// The declared file is visible, with so many records.
    pub fn committed(&self, run: &str, records: u64) -> Self {
        let pending = self.pending.expect("a file is declared before it is committed");
        let files = self.files + 1;
        let records = self.records + records;
        Self {
            next: pending.next.raw(),
            pending: None,
            pending_records: 0,
            files,
            records,
            ..self.claimed(run)
        }
    }

    /// The offsets that the files lack because their batches were unreadable.
    pub fn skipped(&self) -> &[Range<Offset>] {
        &self.skipped
    }

    /// With a gap at `offsets`. The next offset stays where it is.
    pub fn skipping(&self, run: &str, offsets: Range<Offset>) -> Self {
        let mut manifest = self.claimed(run);
        if !manifest.skipped.contains(&offsets) {
            manifest.skipped.push(offsets);
        }
        manifest
    }

    /// Continues at `offset`: backwards, which disowns the files and the gaps from there on, or past offsets
    /// without records.
    pub fn moved(&self, run: &str, offset: Offset) -> Self {
        let unloaded_since = if offset >= self.next() { self.unloaded_since } else { None };
        let skipped = self.skipped.iter().filter(|gap| gap.start < offset).cloned().collect();
        Self {
            next: offset.raw(),
            unloaded_since,
            skipped,
            pending: None,
            pending_records: 0,
            ..self.claimed(run)
        }
    }

    /// The repairs to make before anything new is loaded. `files` are those that were visible after this run
    /// read the manifest and before it claimed it: a file that the manifest doesn't cover then, it never
    /// will.
    pub fn recovery(&self, files: &[Span]) -> Recovery {
        let mut remove: Vec<Span> = files
            .iter()
            .copied()
            .filter(|span| span.next > self.next() && Some(*span) != self.pending)
            .collect();
        remove.sort_unstable();
        remove.dedup();
        remove.reverse();

        // With directories by time, one visible file doesn't prove that the span's others are visible.
        let commit = self.subject.layout.partition_by == Period::None
            && self.pending.is_some_and(|pending| files.contains(&pending));
        Recovery { remove, commit, repeat: if commit { None } else { self.pending } }
    }

    /// Where a rewind to `offset` resumes: at the start of the file that holds it, or else at that offset,
    /// which `--since` has skipped or whose file is gone. `None` if loading has not come that far.
    pub fn rewound(&self, files: &[Span], offset: Offset) -> Option<Offset> {
        let visible = files.iter().chain(&self.pending);
        let file_starts = visible.filter(|span| span.next > offset).map(|span| span.first);
        file_starts.chain((offset < self.next()).then_some(offset)).min()
    }
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;
