//! Compares the loaded files with the ledger.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::{Field, RowAccessor};
use parquet::schema::types::Type;

use super::Tick;
use super::host::{Host, LOST_FILE, READ_TICKS, SKIPPED_FILE, Spool};
use super::logs::{Generation, Log, Rotation};
use super::sites::PARTITIONS;
use crate::support::load::visible;

/// The words of the agent's log for each segment that a full spool drops.
const DROPPED_RECORDS: &str = "its oldest records are dropped";
/// Its words for a lost file that had a wrong mode, or was incomplete.
const NEVER_READ: &str = "could never be read";
/// Its words for files that it may never have seen.
const GAP: &str = "may have come and gone";

pub struct Row {
    pub partition: i32,
    pub offset: i64,
    pub value: String,
    headers: BTreeMap<String, String>,
}

/// All rows of a topic's Parquet files.
pub fn read(dir: &Path) -> Vec<Row> {
    let text = |field: &Field| match field {
        Field::Str(text) => text.clone(),
        other => panic!("{other} is not text"),
    };

    let mut rows = Vec::new();
    for partition in 0..PARTITIONS {
        for path in visible(&dir.join(format!("partition={partition}")), "parquet") {
            let reader = SerializedFileReader::new(File::open(path).expect("readable")).expect("Parquet");
            let schema = reader.metadata().file_metadata().schema();
            let mut fields = schema.get_fields().to_vec();
            fields.retain(|field| ["offset", "value", "header_map"].contains(&field.name()));
            let projection =
                Type::group_type_builder(schema.name()).with_fields(fields).build().expect("a schema");

            for row in reader.get_row_iter(Some(projection)).expect("the columns") {
                let row = row.expect("a row");
                let headers = row.get_map(2).expect("a map").entries();
                rows.push(Row {
                    partition,
                    offset: row.get_long(0).expect("a number"),
                    value: row.get_string(1).expect("text").clone(),
                    headers: headers.iter().map(|(name, value)| (text(name), text(value))).collect(),
                });
            }
        }
    }
    rows
}

/// The rule of the agent's guide, under "Remove duplicates".
fn without_duplicates(rows: &[Row]) -> Vec<&Row> {
    let (identified, mut kept): (Vec<&Row>, Vec<&Row>) =
        rows.iter().partition(|row| row.headers.contains_key("file-id"));

    let mut by_identity: BTreeMap<_, Vec<&Row>> = BTreeMap::new();
    for row in identified {
        let identity = ["host", "file-id", "offset"].map(|name| row.headers.get(name));
        by_identity.entry(identity).or_default().push(row);
    }

    for mut same in by_identity.into_values() {
        same.sort_by_key(|row| &row.value);
        for (index, row) in same.iter().enumerate() {
            let is_repeated = same.get(index + 1).is_some_and(|next| next.value.starts_with(&row.value));
            if !is_repeated {
                kept.push(row);
            }
        }
    }
    kept
}

/// The rotation of the log that a row is from, if a log has its path.
fn rotation_of(row: &Row) -> Option<Rotation> {
    let path = &row.headers["path"];
    let is_of = |rotation: &Rotation| match rotation {
        Rotation::Numbered => path.starts_with(rotation.path()),
        _ => path == rotation.path(),
    };
    Rotation::ALL.into_iter().find(is_of)
}

/// Whether a row is a masked line of the selected log at its path, or the front of one.
fn is_of_its_log(hosts: &[Host], row: &Row) -> bool {
    let host = hosts.iter().find(|host| host.name == row.headers["host"]);
    let log = host.and_then(|host| host.logs.iter().find(|log| Some(log.rotation) == rotation_of(row)));
    log.is_some_and(|log| {
        line_index(log, row).is_some() || log.lines.iter().any(|line| line.starts_with(&row.value))
    })
}

/// Returns the violations. `end` is the last tick.
pub fn check(hosts: &[Host], rows: &[Row], end: Tick) -> Vec<String> {
    // Duplicates are checked too, since a topic keeps what the rule would leave out.
    let leaked = Vec::from_iter(rows.iter().filter(|row| !is_of_its_log(hosts, row)));
    if let [Row { headers, value, .. }, ..] = leaked[..] {
        return vec![format!(
            "{} records are no masked lines of their logs: {headers:?} {value:.80}",
            leaked.len()
        )];
    }

    let mut by_log: BTreeMap<(&str, &str), Vec<&Row>> = BTreeMap::new();
    let distinct = without_duplicates(rows);
    for row in &distinct {
        let path = rotation_of(row).expect("checked above").path();
        by_log.entry((row.headers["host"].as_str(), path)).or_default().push(row);
    }
    assert_eq!(by_log.len(), hosts.len() * Rotation::ALL.len(), "the hosts and paths: {:?}", by_log.keys());

    let mut violations = Vec::new();
    let of_fixed_paths = rows.iter().filter(|row| rotation_of(row) != Some(Rotation::Numbered));
    let partitions = BTreeSet::from_iter(of_fixed_paths.map(|row| row.partition));
    if partitions.len() < Rotation::ALL.len() {
        violations.push(format!("all hosts write to the partitions {partitions:?}"));
    }

    for host in hosts {
        let agent_log = host.agent_log();
        let mut unreported_lines = 0;
        let mut unreported_files = Vec::new();
        for log in &host.logs {
            let rows = &by_log[&(host.name.as_str(), log.rotation.path())];
            let ids = file_ids(host, log, rows, &mut violations);
            let mut losses = losses(host, log, rows, &mut violations);

            let reported = reported_files(&agent_log, log);
            let unnamed =
                reports(&agent_log, SKIPPED_FILE, log).count() + reports(&agent_log, NEVER_READ, log).count();
            let mut other_ids = reported.iter().filter(|id| !ids.values().any(|known| known == *id)).count();
            for file in &log.generations {
                let is_reported = ids.get(&file.created).is_some_and(|id| reported.contains(id));
                let lacks_lines = losses.iter().any(|(_, lost)| lost.created == file.created);
                if is_reported && !lacks_lines && !may_seem_lost(host, log, file, end) {
                    violations.push(format!("{} {:?} has lost nothing of {file:?}", host.name, log.rotation));
                }
            }

            // A running agent has had its time for each file that is deleted.
            if reports(&agent_log, GAP, log).next().is_some() {
                violations.push(format!("{} {:?} reports a gap without a stall", host.name, log.rotation));
            }

            // After a kill the agent may report a file again, and under another name.
            let unshipped = log.generations.iter().filter(|file| !ids.contains_key(&file.created)).count();
            if other_ids.max(unnamed.min(1)) > unshipped {
                violations.push(format!("{} {:?} reports files that it never had", host.name, log.rotation));
            }

            // A file of which lines have arrived must be reported by its own id. Each other id stands for one
            // of the files of which none has, the greatest first.
            losses.retain(|(_, file)| !ids.get(&file.created).is_some_and(|id| reported.contains(id)));
            other_ids += unnamed;
            losses.sort_by_key(|(lines, _)| Reverse(*lines));
            for (lines, file) in losses {
                if other_ids > 0 && !ids.contains_key(&file.created) {
                    other_ids -= 1;
                } else {
                    unreported_lines += lines;
                    unreported_files.push((log.rotation, lines, file));
                }
            }
        }

        if !host.has_counted_reports {
            violations.push(format!("files_lost of {} differs from its log", host.name));
        }

        let dropped = reported_drops(&agent_log);
        if dropped > 0 && host.spool != Spool::Small("drop-oldest") {
            violations.push(format!("{} has dropped {dropped} records", host.name));
        }
        let left = host.final_stops.iter().map(|(_, lines)| *lines).fold(0, usize::saturating_add);
        if unreported_lines > dropped.saturating_add(left) {
            violations.push(format!(
                "{} reports {dropped} dropped records and {left} lines left at stops, and not the loss of so \
                 many lines: {unreported_files:?}",
                host.name
            ));
        }
    }

    let written: usize = hosts.iter().flat_map(|host| &host.logs).map(|log| log.lines.len()).sum();
    let duplicates = rows.len() - distinct.len();
    eprintln!(
        "{written} lines, {duplicates} duplicates, {} cut or lost",
        written.saturating_sub(distinct.len())
    );
    violations
}

/// Whether the agent can't know that a file had no further lines: the file has gone or was cut, and the agent
/// has had no time to see its end after its rotation.
fn may_seem_lost(host: &Host, log: &Log, file: &Generation, end: Tick) -> bool {
    if log.cut_lines.range(file.lines.clone()).next().is_some() {
        return true;
    }
    let Some(deleted) = file.deleted else { return false };
    let Some(settled) = file.settled else { return true };

    // A full spool holds up the saving of positions.
    let has_had_time =
        host.uptimes(end).any(|up| up.start < deleted && up.start.max(settled) + READ_TICKS <= up.end);
    !has_had_time || host.spool != Spool::Ample
}

/// The index of the line that a row has, if it was written.
fn line_index(log: &Log, row: &Row) -> Option<usize> {
    let index: usize = row.value.split(' ').nth(2)?.parse().ok()?;
    (log.lines.get(index) == Some(&row.value)).then_some(index)
}

/// The `file-id` of each file of which lines have arrived, by the tick of its creation. Files and ids must
/// correspond one to one, or the rule would merge equal lines of different files.
fn file_ids<'a>(
    host: &Host,
    log: &Log,
    rows: &[&'a Row],
    violations: &mut Vec<String>,
) -> BTreeMap<Tick, &'a str> {
    let mut pairs: BTreeSet<(Tick, &'a str)> = BTreeSet::new();
    for &row in rows {
        let (Some(index), Some(id)) = (line_index(log, row), row.headers.get("file-id")) else { continue };
        let file = log.generations.iter().find(|file| file.lines.contains(&index)).expect("its file");
        pairs.insert((file.created, id.as_str()));
    }

    let ids: BTreeMap<Tick, &'a str> = pairs.iter().copied().collect();
    let distinct: BTreeSet<&str> = pairs.iter().map(|(_, id)| *id).collect();
    if pairs.is_empty() || ids.len() != pairs.len() || distinct.len() != pairs.len() {
        violations.push(format!("{} {}: no id for each file: {pairs:?}", host.name, log.rotation.path()));
    }
    ids
}

/// The files of a log whose loss must have been reported, each with the number of its missing lines.
fn losses<'a>(
    host: &Host,
    log: &'a Log,
    rows: &[&Row],
    violations: &mut Vec<String>,
) -> Vec<(usize, &'a Generation)> {
    let name = format!("{} {}", host.name, log.rotation.path());
    let mut copies = vec![0_u32; log.lines.len()];
    let mut fragments = Vec::new();
    for row in rows {
        match line_index(log, row) {
            Some(index) => copies[index] += 1,
            None => fragments.push(row.value.as_str()),
        }
    }

    // A file may go when the agent has read the front of a line. That line is missing, and needs its report.
    for fragment in fragments {
        let is_missing_front = |index: usize| copies[index] == 0 && log.lines[index].starts_with(fragment);
        if !(0..log.lines.len()).any(is_missing_front) {
            violations.push(format!("{name} has the front of a line beside the whole: {fragment:.80}"));
        }
    }

    let repeated = Vec::from_iter((0..copies.len()).filter(|index| copies[*index] > 1));
    if let [first, ..] = repeated[..] {
        violations
            .push(format!("{name}: the rule leaves {} lines repeated, from {first} on", repeated.len()));
    }
    if log.rotation != Rotation::Numbered && rows.iter().any(|row| row.partition != rows[0].partition) {
        violations.push(format!("{name} is in several partitions"));
    }

    let mut losses = Vec::new();
    for generation in &log.generations {
        let is_missing = |index: &usize| copies[*index] == 0 && !log.cut_lines.contains(index);
        let missing = generation.lines.clone().filter(is_missing).count();
        if missing == 0 {
            continue;
        }

        let downtime =
            generation.deleted.and_then(|tick| host.downtimes.iter().find(|down| down.contains(&tick)));
        let has_come_and_gone_unseen = downtime.is_some_and(|down| down.contains(&generation.created));
        if has_come_and_gone_unseen {
            continue;
        }

        let may_be_left =
            host.final_stops.iter().any(|(tick, lines)| *lines > 0 && *tick >= generation.created);
        let may_be_lost = match host.spool {
            _ if may_be_left || log.rotation.is_out_of_sight() => true,
            Spool::Ample => downtime.is_some() || may_have_been_only_open(host, generation),
            Spool::Small("block") => generation.deleted.is_some(),
            Spool::Small(_) => true,
        };
        if !may_be_lost {
            violations
                .push(format!("{name} lacks {missing} lines that the agent could ship, of {generation:?}"));
        }
        losses.push((missing, generation));
    }
    losses
}

/// Whether a file was deleted right after an early reload, and the agent was killed right after that. Such a
/// reload begins the wait for an older, missing file anew, so the agent may have had only a descriptor.
fn may_have_been_only_open(host: &Host, file: &Generation) -> bool {
    let Some(deleted) = file.deleted else { return false };
    let is_right_after = |earlier: Tick, later: Tick| (earlier..earlier + READ_TICKS).contains(&later);

    host.early_reloads.iter().any(|reload| is_right_after(*reload, deleted))
        && host.kills.iter().any(|kill| is_right_after(deleted, *kill))
}

/// The ids of a log's files that the agent has reported lost. After a kill it may repeat a report.
fn reported_files<'a>(agent_log: &'a str, log: &Log) -> BTreeSet<&'a str> {
    let ids = reports(agent_log, LOST_FILE, log)
        .filter_map(|line| line.split("file-id ").nth(1)?.split(' ').next());
    ids.collect()
}

/// The lines of the agent's log that have these words and are about `log`.
fn reports<'a>(
    agent_log: &'a str,
    words: &'static str,
    log: &Log,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let path = log.rotation.path();
    agent_log.lines().filter(move |line| line.contains(words) && line.contains(path))
}

fn reported_drops(agent_log: &str) -> usize {
    let fields =
        agent_log.lines().filter(|line| line.contains(DROPPED_RECORDS)).flat_map(|line| line.split(' '));
    let counts =
        fields.filter_map(|field| field.strip_prefix("records=").or(field.strip_prefix("in_memory=")));
    counts.map(|count| count.parse::<usize>().expect("a number")).sum()
}
