//! Reads the directories of the stopped server on this machine, and keeps it from starting meanwhile.

use std::fmt::Debug;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_log::{AGE_FILE, inventory};
use loggos_protocol::ids::BrokerId;
use loggos_runtime::data_dir::{self, ADDRESSES_FILE};
use loggos_runtime::private_file::security_files;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::{Mode, Trust, TrustOptions};
use serde::Deserialize;

use super::error::RebuildError;
use super::seeding;
use super::summary::{Life, Security, Summary};

/// A log directory's identity, and the copy that stands in for it.
const IDENTITY_FILES: [&str; 2] = ["broker.json", "broker.json.spare"];

pub struct Server {
    pub summary: Summary,
    /// The mode and the secret in the data directory.
    pub trust: Trust,
    data_dir: PathBuf,
    log_dirs: Vec<PathBuf>,
    _lock: Box<dyn Debug + Send + Sync>,
}

impl Server {
    pub fn read(
        data_dir: &Path,
        log_dirs: &[PathBuf],
        journal_dir: Option<&Path>,
    ) -> Result<Self, RebuildError> {
        // The order of the flag must not change the summary.
        let mut log_dirs = log_dirs.to_vec();
        log_dirs.sort();
        log_dirs.dedup();
        if log_dirs.is_empty() {
            log_dirs.push(data_dir.join("broker"));
        }

        // The claim would create a mistyped data directory, and the registry would go where no server looks.
        if !data_dir.is_dir() {
            return Err(RebuildError::NoDataDir(data_dir.to_owned()));
        }
        Identity::read(&log_dirs[0])?;
        check_owner(&log_dirs[0])?;
        let lock = data_dir::claim(data_dir)?;

        let mut summary = identify(&log_dirs)?;
        let coordinator = seeding::inspect(data_dir)?;
        summary.has_registry = coordinator.has_registry;
        summary.ensemble_members = coordinator.ensemble_members;

        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        for dir in &log_dirs {
            let found = inventory::read(&disk, dir, journal_dir)?;
            summary.replicas.extend(found.replicas);
            summary.unidentified.extend(found.unidentified.iter().map(|dir| dir.display().to_string()));
        }

        let options = TrustOptions {
            files: Some(security_files(data_dir)),
            names: vec!["localhost".to_owned()],
            ..TrustOptions::default()
        };
        let trust = Trust::open(options)?;
        let mut server = Self { summary, trust, data_dir: data_dir.to_owned(), log_dirs, _lock: lock };
        server.summary.security = server.security();
        Ok(server)
    }

    /// Whether a server has come up on this data directory. A start that was refused doesn't count, although
    /// it may have made a secret.
    fn has_served(&self) -> bool {
        self.data_dir.join(ADDRESSES_FILE).exists()
    }

    /// Whether the server has last run with `--coordinator`.
    pub fn is_broker_only(&self) -> bool {
        let bytes = fs::read(self.data_dir.join(ADDRESSES_FILE)).unwrap_or_default();
        let addresses = serde_json::from_slice::<serde_json::Value>(&bytes);
        addresses.is_ok_and(|addresses| addresses.get("coordinator").is_none())
    }

    /// A new data directory looks like that of an open server, so it counts as open only if a server has
    /// used it.
    fn security(&self) -> Option<Security> {
        let epoch = self.trust.policy().map_or(0, |policy| policy.epoch);
        let is_required = self.trust.mode() == Mode::Required;
        let knows_its_broker = data_dir::broker_id(&self.data_dir).is_some();
        let is_used = self.has_served() || knows_its_broker;
        (is_required || is_used).then_some(Security { epoch, is_required })
    }

    /// Lets the log directories open beside a registry that knows none of their earlier stops.
    pub fn remove_ages(&self) -> Result<(), RebuildError> {
        for dir in &self.log_dirs {
            let file = dir.join(AGE_FILE);
            match FsDisk.remove_file(&file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(RebuildError::io("remove", &file))?,
            }
            FsDisk.sync_dir(dir).map_err(RebuildError::io("sync", dir))?;
        }
        Ok(())
    }
}

/// The server's own user could not open files that root creates.
fn check_owner(log_dir: &Path) -> Result<(), RebuildError> {
    let owner = log_dir.metadata().map_err(RebuildError::io("read", log_dir))?.uid();
    if rustix::process::geteuid().is_root() && owner != 0 {
        return Err(RebuildError::NotOwner(owner));
    }
    Ok(())
}

/// The fields of `broker.json` that a rebuild needs.
#[derive(Deserialize)]
struct Identity {
    broker_id: BrokerId,
    cluster_id: String,
    /// The incarnations' names, the oldest first.
    #[serde(default)]
    lives: Vec<String>,
    /// The last incarnation that has shut down cleanly.
    complete: Option<String>,
}

impl Identity {
    fn read(log_dir: &Path) -> Result<Self, RebuildError> {
        let [file, spare] = IDENTITY_FILES.map(|name| log_dir.join(name));
        let parse = |path: &Path| serde_json::from_slice::<Self>(&fs::read(path).ok()?).ok();
        match (parse(&file), parse(&spare)) {
            // One of the two is corrupt.
            (Some(one), Some(other)) if !one.has_same_owner(&other) => {
                Err(RebuildError::OtherIdentity(file, spare))
            }
            (Some(identity), _) | (None, Some(identity)) => Ok(identity),
            (None, None) => Err(RebuildError::NoIdentity(log_dir.to_owned())),
        }
    }

    fn has_same_owner(&self, other: &Self) -> bool {
        self.broker_id == other.broker_id && self.cluster_id == other.cluster_id
    }

    fn last_life(&self) -> &str {
        self.lives.last().map_or("", String::as_str)
    }

    /// Whether the directory has been through another life after the one with this name.
    fn has_outlived(&self, name: &str) -> bool {
        self.last_life() != name && self.lives.iter().any(|life| life == name)
    }
}

/// The summary of the broker that owns these log directories, of which there is at least one, without logs.
fn identify(log_dirs: &[PathBuf]) -> Result<Summary, RebuildError> {
    let identities = log_dirs.iter().map(|dir| Identity::read(dir)).collect::<Result<Vec<_>, _>>()?;
    let first = &identities[0];
    if let Some(at) = identities.iter().position(|other| !first.has_same_owner(other)) {
        return Err(RebuildError::OtherIdentity(log_dirs[0].clone(), log_dirs[at].clone()));
    }

    // A disk that was offline has missed the latest lives.
    let is_latest = |name: &&str| !identities.iter().any(|other| other.has_outlived(name));
    let name = identities.iter().map(Identity::last_life).find(is_latest).unwrap_or(first.last_life());
    let is_stopped_cleanly = identities.iter().any(|one| one.complete.as_deref() == Some(name));

    // The name of a life on several log directories ends with their number.
    let expected: usize = name.rsplit_once('+').and_then(|(_, count)| count.parse().ok()).unwrap_or(1);
    let given = identities.iter().filter(|one| one.last_life() == name).count();

    Ok(Summary {
        cluster_id: first.cluster_id.clone(),
        broker_id: first.broker_id,
        life: Life { name: name.to_owned(), is_stopped_cleanly },
        missing_log_dirs: expected.saturating_sub(given),
        has_registry: false,
        ensemble_members: None,
        security: None,
        replicas: Vec::new(),
        unidentified: Vec::new(),
    })
}
