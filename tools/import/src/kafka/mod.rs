//! `loggos import kafka` (decision 0037).
//!
//! | file | job |
//! |---|---|
//! | `sources` | reads the directories and summaries of the command line |
//! | `reader` | the fields of Kafka's stored records |
//! | `kraft`, `zookeeper_mode`, `metadata` | the cluster's metadata from either source |
//! | `offsets`, `transactions` | replay the coordinators' topics |
//! | `summary` | all that the other machines need of one machine |
//! | `plan` | chooses among the copies, and finds what is missing |
//! | `registry` | the plan as the registry's nodes |
//! | `layout` | the log directories to write, and each replica's |
//! | `parts` | makes several log directories count whole or not at all |
//! | `target`, `report` | write the data directory, and tell what came along |
//! | `dry_run` | the obstacles, and the space needed |
//! | `first_start` | what a server checks on an imported directory |

mod dry_run;
mod error;
mod first_start;
mod kraft;
mod layout;
mod metadata;
mod offsets;
mod parts;
mod plan;
mod reader;
mod registry;
mod report;
mod sources;
mod summary;
mod target;
#[cfg(test)]
mod tests;
mod transactions;
mod zookeeper_mode;

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_runtime::exit::Failure;
use loggos_runtime::terminal;

use error::Error;
pub use first_start::{Start, check_start, is_imported};
use layout::Layout;
pub use parts::check_log_dirs;
use plan::Plan;
use sources::Sources;

#[derive(Args)]
#[command(after_help = "One broker:
  loggos import kafka --config server.properties --data-dir /var/lib/loggos --dry-run
  loggos import kafka /var/lib/kafka --data-dir /var/lib/loggos
In ZooKeeper mode:
  loggos import kafka /var/lib/kafka /var/lib/zookeeper --data-dir /var/lib/loggos
A cluster: summarize every machine, copy the files to all, then import on each:
  loggos import kafka /var/lib/kafka --summarize $(hostname).summary
  loggos import kafka /var/lib/kafka *.summary --data-dir /var/lib/loggos")]
pub struct Options {
    /// All of Kafka's log.dirs, its metadata.log.dir or ZooKeeper's dataDir, and in a cluster the summaries
    #[arg(required_unless_present = "config", value_name = "DIR")]
    paths: Vec<PathBuf>,

    /// Kafka's server.properties: its directories are imported, and its settings are checked
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Write nothing, but name the obstacles and the space needed; Kafka may still run
    #[arg(long, conflicts_with = "summarize")]
    dry_run: bool,

    /// The new data directory, or one of log.dirs for an in-place import. On Kafka's file system, closed
    /// segments are hard-linked instead of copied
    #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR", default_value = "./loggos-data")]
    data_dir: PathBuf,

    /// The new log directories, one on each of Kafka's disks [default: `broker` in the data directory, and in
    /// an in-place import in each of log.dirs]
    #[arg(long, value_name = "DIR,…", value_delimiter = ',', conflicts_with = "summarize")]
    log_dirs: Vec<PathBuf>,

    /// Import nothing, but write what the cluster's other machines need to know to this new file
    #[arg(long, value_name = "FILE", conflicts_with_all = ["broker_id", "without", "copy"])]
    summarize: Option<PathBuf>,

    /// The broker to import, if the directories of several are given
    #[arg(long, value_name = "ID")]
    broker_id: Option<i32>,

    /// Go on without these brokers or controllers, whose directories are lost; the same on all machines
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    without: Vec<i32>,

    /// ZooKeeper's dataLogDir, if it has one
    #[arg(long, value_name = "DIR")]
    zookeeper_log_dir: Option<PathBuf>,

    /// Copy all segments, so that the new directory shares no file with Kafka's
    #[arg(long)]
    copy: bool,
}

impl Options {
    fn layout(&self, sources: &Sources, me: BrokerId) -> Result<Layout, Error> {
        Layout::new(&self.data_dir, &self.log_dirs, &sources.local[&me].log_dirs, &sources.dirs)
    }

    fn gone(&self) -> Vec<BrokerId> {
        self.without.iter().copied().map(BrokerId::new).collect()
    }
}

/// What a server makes of `server.properties`.
#[derive(Default)]
pub struct Settings {
    pub directories: Vec<PathBuf>,
    /// Why it would not start without further options.
    pub errors: Vec<String>,
}

pub type ReadSettings = fn(&Path) -> Result<Settings, Failure>;

pub fn run(options: &Options, read_settings: ReadSettings) -> Result<(), Failure> {
    let settings = options.config.as_deref().map(read_settings).transpose()?.unwrap_or_default();
    let paths = [settings.directories, options.paths.clone()].concat();
    if options.dry_run {
        return dry_run::run(options, &paths, settings.errors);
    }
    for error in &settings.errors {
        loggos_runtime::telemetry::complain(&format!("warning: before the first start: {error}"));
    }

    let sources = Sources::read(&paths, options.zookeeper_log_dir.as_deref(), false)?;
    if let Some(file) = &options.summarize {
        write_summary(&sources, file)?;
        let advice =
            "Copy it to every broker and controller. It holds SCRAM credentials, so keep it private.";
        return Ok(writeln!(terminal::stdout(), "Wrote {}. {advice}", file.display())?);
    }

    let me = own_id(&sources, options.broker_id.map(BrokerId::new))?;
    let gone = options.gone();
    if gone.contains(&me) {
        return Err(Error::WithoutItself(me).into());
    }

    let plan = Plan::new(&sources.summary, &gone).map_err(Error::Problems)?;
    let layout = options.layout(&sources, me)?;
    let written = target::write(layout, options.copy, &sources, &plan, me)?;
    Ok(report::print(&options.data_dir, &plan, me, &written)?)
}

/// The broker to import. A controller's directory has no partitions.
fn own_id(sources: &Sources, requested: Option<BrokerId>) -> Result<BrokerId, Error> {
    if let Some(id) = requested {
        return if sources.local.contains_key(&id) { Ok(id) } else { Err(Error::OtherBroker(id)) };
    }

    let has_brokers = sources.local.values().any(|node| !node.partitions.is_empty());
    let brokers = sources.local.iter().filter(|(_, node)| !has_brokers || !node.partitions.is_empty());
    match brokers.map(|(id, _)| *id).collect::<Vec<_>>().as_slice() {
        [] => Err(Error::NoBroker),
        [id] => Ok(*id),
        ids => {
            Err(Error::SeveralBrokers(plan::listed(&ids.iter().map(BrokerId::to_string).collect::<Vec<_>>())))
        }
    }
}

/// A truncated file is not valid JSON, so it can't pass for a summary.
fn write_summary(sources: &Sources, path: &Path) -> Result<(), Error> {
    let absolute = std::path::absolute(path).map_err(Error::io(path))?;
    let parent = absolute.parent().unwrap_or(&absolute).canonicalize().map_err(Error::io(path))?;
    if let Some(dir) =
        sources.dirs.iter().find(|dir| dir.canonicalize().is_ok_and(|dir| parent.starts_with(dir)))
    {
        return Err(Error::InsideOriginal(dir.clone()));
    }

    let mut file =
        File::options().write(true).create_new(true).mode(0o600).open(path).map_err(Error::io(path))?;
    file.write_all(&sources.summary.to_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        // `create_new` has made sure that the file is this call's own.
        let _ = std::fs::remove_file(path);
        Error::Io(path.to_owned(), error)
    })
}

/// Feeds any bytes to all parsers. They are records, each a key and a value behind a byte with their length.
pub fn fuzz(bytes: &[u8]) {
    let _ = summary::Summary::default().merge(bytes);
    let mut rest = bytes;
    let mut field = || {
        let length = usize::from(*rest.split_off_first()?);
        rest.split_off(..length)
    };

    let mut kraft = kraft::Replay::default();
    let mut offsets = offsets::Replay::default();
    let mut transactions = transactions::Transactions::new();
    while let Some(key) = field() {
        let value = field();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { timestamp: Timestamp::new(0), key: Some(key), value, headers: &[] });
        let batch = builder.build();
        let _ = kraft.snapshot_batch(&batch);
        let _ = offsets.batch(&batch);
        let _ = transactions::replay(&mut transactions, &batch);
    }

    let metadata = kraft.finish().unwrap_or_default();
    registry::Registry::new(&Plan { metadata, groups: offsets.finish(), transactions, ..Plan::default() });
}
