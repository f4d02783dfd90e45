//! `loggos import zookeeper`: a stopped ZooKeeper's nodes and sessions become the coordinator's first tree
//! (decision 0040).
//!
//! | file | job |
//! |---|---|
//! | `directory` | finds and reads the files |
//! | `format`, `snapshot`, `txn_log` | decode them |
//! | `database` | nodes and sessions, and how a transaction changes them |
//! | `replay` | applies the logs to a snapshot, and refuses gaps |
//! | `access` | warns of ACLs that admit fewer clients than before |

mod access;
mod database;
mod directory;
mod format;
mod replay;
mod snapshot;
#[cfg(test)]
mod tests;
mod txn_log;

use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use loggos_protocol::printable::shell_word;
use loggos_runtime::exit::Failure;
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;

use crate::fingerprint::Fingerprint;
use crate::seed;
use crate::staging::Staging;
pub use database::Database;
use directory::Directories;
pub use format::FormatError;
pub use replay::ReadError;

#[derive(Args)]
pub struct Options {
    /// ZooKeeper's dataDir; of an ensemble, that of the server that was stopped last
    #[arg(value_name = "DIR")]
    source: PathBuf,

    /// ZooKeeper's dataLogDir, if it has one
    #[arg(long, value_name = "DIR")]
    data_log_dir: Option<PathBuf>,

    /// The data directory to create; it must be missing or empty
    #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR", default_value = "./loggos-data")]
    data_dir: PathBuf,

    /// Import the newest snapshot although its transaction logs are missing, and lose all later changes
    #[arg(long)]
    without_logs: bool,
}

/// Reads the state of a stopped ZooKeeper from its `dataDir`, and its `dataLogDir` if it has one.
pub fn read(data_dir: &Path, log_dir: Option<&Path>) -> Result<Database, ReadError> {
    Directories::find(data_dir, log_dir)?.restore(false, &mut Vec::new())
}

pub fn run(options: &Options) -> Result<(), Failure> {
    let source =
        Directories::find(&options.source, options.data_log_dir.as_deref()).map_err(Failure::failed)?;
    match source.writer() {
        Ok(None) => {}
        Ok(Some(process)) => {
            return Err(Failure::Failed(format!(
                "ZooKeeper is still running: process {process} writes to {}; stop it first, or its later changes are lost",
                source.logs.display()
            )));
        }
        Err(error) => warn(format!(
            "can't tell whether ZooKeeper is still running: {error}; if it is, stop it and import again, or its later changes are lost"
        )),
    }

    let originals = [source.snapshots.clone(), source.logs.clone()];
    let staging = Staging::begin(&options.data_dir, &originals).map_err(Failure::failed)?;
    let fingerprint = Fingerprint::of(&originals).map_err(Failure::failed)?;

    let mut warnings = Vec::new();
    let restored = source.restore(options.without_logs, &mut warnings);
    warnings.iter().for_each(warn);
    let mut database = restored.map_err(|error| match error {
        ReadError::NoLogs(_) => Failure::Failed(format!("{error} (--data-log-dir), or give --without-logs")),
        other => Failure::failed(other),
    })?;

    for path in database.delete_orphans() {
        warn(format!("the ephemeral node {path} has no session, and is left out as ZooKeeper would"));
    }
    access::warnings(&database).iter().for_each(warn);
    let sizes = database.nodes.iter().filter_map(|(path, node)| Some((node.data.as_ref()?.len(), path)));
    let (default, most) = loggos_translate::MAX_BUFFER_BYTES.into_inner();
    if let Some((bytes, path)) = sizes.max().filter(|(bytes, _)| *bytes > default) {
        warn(format!(
            "{path} has {bytes} bytes; writing it needs jute.maxbuffer or --jute-maxbuffer, at most {most}"
        ));
    }

    let zxid = database.zxid.raw();
    let epoch = source.current_epoch().map_err(Failure::failed)?;
    let tree = database.into_tree(epoch).map_err(Failure::failed)?;
    seed::write_tree(staging.path(), &tree).map_err(Failure::failed)?;
    fingerprint.write(staging.path()).map_err(Failure::failed)?;
    staging.commit().map_err(Failure::failed)?;

    let nodes = tree.node_count();
    let sessions = tree.session_count();
    let dir = options.data_dir.display();
    let mut out = terminal::stdout();
    writeln!(out, "Imported into {dir}: nodes: {nodes}, sessions: {sessions}, last zxid: {zxid:#x}.")?;
    writeln!(
        out,
        "Start it at ZooKeeper's address: loggos coordinator --data-dir {} --coordinator-listen 0.0.0.0:2181",
        shell_word(&options.data_dir.to_string_lossy())
    )?;
    writeln!(out, "That opens it on every interface. If ZooKeeper had another address or port, give those.")?;
    writeln!(out, "For an ensemble, give all servers the same --servers; empty ones copy the tree.")?;
    Ok(())
}

fn warn(warning: impl std::fmt::Display) {
    complain(&format!("warning: {warning}"));
}

/// Runs the private decoders and the replay, for the target in `tests/fuzz/`. Not part of the API.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let mut database = snapshot::decode(&bytes).map_or_else(|_| Database::initial(), |found| found.database);
    if let Ok(mut log) = txn_log::Log::open(bytes.clone()) {
        while let Ok(Some(transaction)) = log.read() {
            database.apply(transaction);
        }
    }
    // Without the checksum, which would stop every mutation.
    txn_log::decode(bytes).into_iter().for_each(|transaction| database.apply(transaction));
    database.delete_orphans();
    let _ = (database.has_digest(0), access::warnings(&database), database.into_tree(0));
}
