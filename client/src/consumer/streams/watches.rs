//! Watches the registries for a member, and collects the changes until it handles them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use loggos_boxed::boxed;
use loggos_registry::{RegistryError, Session};

/// The most changed paths that are tracked. Beyond that, everything counts as changed.
const PATHS_MAX: usize = 1000;

/// The pause between attempts to restore a watch.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The watches, and the changes that they have reported.
pub struct Watches {
    notifier: Notifier,
    watched: BTreeSet<String>,
    watches: JoinSet<()>,
}

/// Reports a changed path.
#[derive(Clone)]
pub struct Notifier {
    /// The paths that have changed; `None` stands for any.
    paths: Arc<Mutex<Option<BTreeSet<String>>>>,
    notify: Arc<Notify>,
}

impl Notifier {
    pub fn notify(&self, path: String) {
        {
            let mut paths = self.paths.lock();
            if let Some(known) = &mut *paths {
                known.insert(path);
                if known.len() > PATHS_MAX {
                    *paths = None;
                }
            }
        }
        self.notify.notify_one();
    }
}

impl Watches {
    /// Nothing is watched yet.
    pub fn new() -> Self {
        let notifier =
            Notifier { paths: Arc::new(Mutex::new(Some(BTreeSet::new()))), notify: Arc::new(Notify::new()) };
        Self { notifier, watched: BTreeSet::new(), watches: JoinSet::new() }
    }

    /// Watches `path`, unless it is watched already: only the node if `alone`, otherwise its subtree.
    #[boxed]
    pub async fn watch(&mut self, session: &Session, path: &str, alone: bool) -> Result<(), RegistryError> {
        if self.watched.contains(path) {
            return Ok(());
        }

        let mut watch = session.watch_tree(path).await?;
        self.watched.insert(path.to_owned());

        let notifier = self.notifier.clone();
        let path = path.to_owned();
        let session = session.clone();
        self.watches.spawn(async move {
            loop {
                while let Some(changed) = watch.changed().await {
                    if !alone || changed == path {
                        notifier.notify(changed);
                    }
                }

                // The connection was lost, and changes in between are not reported.
                watch = loop {
                    match session.watch_tree(&path).await {
                        Ok(again) => break again,
                        Err(error) => tracing::debug!(%error, path, "failed to restore a watch; retrying"),
                    }
                    sleep(RETRY_PAUSE).await;
                };
                notifier.notify(path.clone());
            }
        });
        Ok(())
    }

    /// A handle through which other tasks report changes.
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// Waits until something has changed.
    pub async fn changed(&self) {
        self.notifier.notify.notified().await;
    }

    /// The paths that have changed since the last call; `None` stands for any.
    pub fn take(&self) -> Option<BTreeSet<String>> {
        self.notifier.paths.lock().replace(BTreeSet::new())
    }

    /// Removes all watches.
    pub fn clear(&mut self) {
        self.watches.abort_all();
        self.watched.clear();
    }
}
