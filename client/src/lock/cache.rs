//! A node's consistent cache (Burrows 2006 §2.7), made of ephemeral nodes (decision 0062).
//!
//! | node | exists while |
//! |---|---|
//! | `<path>-__cache__/readers/<token>` | a client may serve its copy |
//! | `<path>-__cache__/<token>` | a client may write |
//!
//! Each side creates its node and then lists the other side's, so at least one sees the other. A reader that
//! sees a writer keeps no copy, and a writer waits until the readers that it saw are gone. Watches only
//! shorten that wait: a reader that misses them keeps its node for longer than its lease.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::ids::Zxid;
use loggos_registry::{Done, Op, RegistryError, Znode};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use uuid::Uuid;

use super::holder::{RELEASE_TIMEOUT, RETRY_PAUSE};
use super::jeopardy::LeaseState;
use super::owned_node::OwnedNode;
use super::{LockError, LockService, RESPONSE_GRACE, TIMEOUT_MAX, deadline_after, until};

const SUFFIX: &str = "-__cache__";
const READERS: &str = "readers";
/// How long reads bypass the cache after the ensemble has rejected a reader's node.
const REJECTION_BACKOFF: Duration = Duration::from_secs(60);

/// A node's consistent cache: once a write through any `Cache` of the node has returned, none returns the old
/// value. Other writes are seen when their watch event arrives. Clones share one copy.
#[derive(Clone)]
pub struct Cache {
    shared: Arc<Shared>,
}

struct Shared {
    service: LockService,
    paths: Paths,
    entry: Mutex<Option<Entry>>,
    /// Held by the one read that fills the entry. It has the time of the last rejection.
    filling: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct Paths {
    node: String,
    writers: String,
    readers: String,
}

/// A copy. It owns the reader's node, so no writer proceeds before it is dropped or its lease has ended.
struct Entry {
    value: Option<Arc<Znode>>,
    generation: u64,
    _invalidation: JoinSet<()>,
    reader: OwnedNode,
}

impl Cache {
    pub(super) fn new(service: LockService, path: &str) -> Self {
        let writers = format!("{path}{SUFFIX}");
        let paths = Paths { node: path.to_owned(), readers: format!("{writers}/{READERS}"), writers };
        Self {
            shared: Arc::new(Shared { service, paths, entry: Mutex::default(), filling: Default::default() }),
        }
    }

    /// The node's path.
    pub fn path(&self) -> &str {
        &self.shared.paths.node
    }

    /// The node, or `None` if it is absent. A cached read sends no request. A read never waits for a writer,
    /// but in jeopardy it waits up to `timeout` for a safe lease.
    ///
    /// # Errors
    /// `Timeout`; `Registry`.
    pub async fn get(&self, timeout: Duration) -> Result<Option<Arc<Znode>>, LockError> {
        // A loop of cached reads must not starve the lease's renewal and the invalidation.
        tokio::task::coop::consume_budget().await;
        match self.cached() {
            Some(value) => Ok(value),
            None => self.load(timeout).await,
        }
    }

    /// Creates the node, and its missing ancestors.
    ///
    /// # Errors
    /// `Registry` with `Exists`; those of [`multi`](Self::multi).
    #[boxed]
    pub async fn create(&self, data: &[u8], timeout: Duration) -> Result<(), LockError> {
        self.write(Op::create(self.path(), data.to_vec()), timeout).await.map(drop)
    }

    /// Replaces the node's data if it has `version`, and returns its new version.
    ///
    /// # Errors
    /// `Registry` with `Absent` or `Conflict`; those of [`multi`](Self::multi).
    #[boxed]
    pub async fn set(&self, data: &[u8], version: Option<i32>, timeout: Duration) -> Result<i32, LockError> {
        let op = Op::Set { path: self.path().to_owned(), data: data.to_vec(), version };
        let (_, version) = self.write(op, timeout).await?.ok_or(RegistryError::Lost)?;
        Ok(version)
    }

    /// Deletes the node if it has `version`.
    ///
    /// # Errors
    /// `Registry` with `Absent`, `Conflict` or `NotEmpty`; those of [`multi`](Self::multi).
    #[boxed]
    pub async fn delete(&self, version: Option<i32>, timeout: Duration) -> Result<(), LockError> {
        self.write(Op::Delete { path: self.path().to_owned(), version }, timeout).await.map(drop)
    }

    /// Waits until every client has dropped its copy of this node or lost its session, and then applies `ops`
    /// atomically. Add a [`Sequencer::check`](super::Sequencer::check) to fence the write.
    ///
    /// # Errors
    /// After `Timeout` and `SessionLost` nothing was written. After a `Registry` error that is
    /// [retriable](RegistryError::retriable) the outcome is unknown, but all caches agree on it.
    #[boxed]
    pub async fn multi(&self, ops: &[Op], timeout: Duration) -> Result<Vec<Done>, LockError> {
        let deadline = deadline_after(timeout);
        let (path, writer) = self.retrying(deadline, || self.invalidate_all()).await?;

        // Without the writer's node there may be new copies, so the write must fail.
        let fenced = [ops, &[Op::Delete { path, version: None }]].concat();
        let response = self.shared.service.session().multi(&fenced);
        let response = tokio::time::timeout_at((deadline + RESPONSE_GRACE).into(), response).await;

        match response.unwrap_or(Err(RegistryError::Timeout)) {
            Ok(mut done) => {
                writer.disarm();
                done.truncate(ops.len());
                Ok(done)
            }
            Err(RegistryError::Refused { part, source })
                if part == ops.len() && matches!(*source, RegistryError::Absent) =>
            {
                Err(LockError::SessionLost)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Drops the copy, and waits until writers know that. Call it before the program exits, or they wait for
    /// the end of its session. A clone's next read makes a new copy.
    #[boxed]
    pub async fn close(self) {
        let entry = self.shared.entry.lock().take();
        if let Some(mut entry) = entry {
            entry.reader.delete(RELEASE_TIMEOUT).await;
        }
    }

    async fn write(&self, op: Op, timeout: Duration) -> Result<Done, LockError> {
        match self.multi(&[op], timeout).await {
            Err(LockError::Registry(RegistryError::Refused { source, .. })) => Err((*source).into()),
            done => Ok(done?.pop().flatten()),
        }
    }

    fn cached(&self) -> Option<Option<Arc<Znode>>> {
        let (value, generation) =
            self.shared.entry.lock().as_ref().map(|entry| (entry.value.clone(), entry.generation))?;
        self.shared.service.is_safe(generation).then_some(value)
    }

    #[boxed]
    async fn load(&self, timeout: Duration) -> Result<Option<Arc<Znode>>, LockError> {
        self.retrying(deadline_after(timeout), || self.read()).await
    }

    /// Makes attempts while the lease is safe, through broken connections and new sessions.
    async fn retrying<T, F>(&self, deadline: Instant, attempt: impl Fn() -> F) -> Result<T, LockError>
    where
        F: Future<Output = Result<T, RegistryError>>,
    {
        until(deadline, async {
            loop {
                let mut lease = self.shared.service.lease();
                lease
                    .wait_for(|view| view.state == LeaseState::Safe)
                    .await
                    .map_err(|_| LockError::SessionLost)?;
                match attempt().await {
                    Err(error) if error.retriable() => tokio::time::sleep(RETRY_PAUSE).await,
                    result => return Ok(result?),
                }
            }
        })
        .await
    }

    /// Reads the node, and keeps a copy unless a write is pending.
    async fn read(&self) -> Result<Option<Arc<Znode>>, RegistryError> {
        let Shared { service, paths, entry, filling } = &*self.shared;
        let mut filling = filling.try_lock();
        // Read before the reader's node is created, so that a later session's lease never covers the copy.
        let generation = service.view().generation;
        if let Some(value) = self.cached() {
            return Ok(value);
        }

        let reader = match filling.as_deref_mut() {
            Ok(rejected) if rejected.is_none_or(|at| at.elapsed() >= REJECTION_BACKOFF) => {
                match self.register_reader().await {
                    Err(error) if !error.retriable() => {
                        tracing::warn!(%error, path = paths.node, "failed to cache a node; reading it uncached");
                        *rejected = Some(Instant::now());
                        None
                    }
                    reader => reader?,
                }
            }
            _ => None,
        };

        // Read after the registration: earlier writers have finished, and later ones wait for our node.
        let value = service.session().get_latest(&paths.node).await?.map(Arc::new);
        if let Some((path, reader)) = reader {
            let modified = value.as_ref().map(|node| node.modified);
            // The lock keeps the task from invalidating the entry before it is stored.
            let mut entry = entry.lock();
            let mut task = JoinSet::new();
            task.spawn_on(invalidate(Arc::downgrade(&self.shared), path, modified), &service.runtime);
            *entry = Some(Entry { value: value.clone(), generation, _invalidation: task, reader });
        }
        Ok(value)
    }

    /// Creates a node that all later writers wait for. `None` if no copy may be kept.
    async fn register_reader(&self) -> Result<Option<(String, OwnedNode)>, RegistryError> {
        let session = self.shared.service.session();
        let paths = &self.shared.paths;
        // Caching all children of a node must not add ever more of them.
        if paths.node.contains(SUFFIX) {
            return Ok(None);
        }

        // This first look only saves writes while a writer waits.
        let names = session.children(&paths.writers).await?;
        if has_writer(&names) {
            return Ok(None);
        }

        // A read must not create the node's ancestors.
        if names.is_empty()
            && let Some((parent, _)) = paths.node.rsplit_once('/').filter(|(parent, _)| !parent.is_empty())
            && session.get(parent).await?.is_none()
        {
            return Ok(None);
        }

        let reader = self.register(&paths.readers).await?;
        let writers = session.latest_children(&paths.writers).await?;
        if has_writer(&writers) {
            return Ok(None);
        }
        Ok(Some(reader))
    }

    /// Creates a writer's node, and waits until no client has a copy.
    async fn invalidate_all(&self) -> Result<(String, OwnedNode), RegistryError> {
        let session = self.shared.service.session();
        let paths = &self.shared.paths;
        self.shared.entry.lock().take();
        let writer = self.register(&paths.writers).await?;

        // Later readers see our node, so they can't starve us.
        let mut earlier = BTreeSet::from_iter(session.latest_children(&paths.readers).await?);
        while !earlier.is_empty() {
            for name in &earlier {
                session.wait_gone(&format!("{}/{name}", paths.readers), TIMEOUT_MAX).await?;
            }
            // A resumed session's server may lag so far that a reader's node only seems to be gone.
            let present = session.latest_children(&paths.readers).await?;
            earlier = present.into_iter().filter(|name| earlier.contains(name)).collect();
        }
        Ok(writer)
    }

    /// Creates an ephemeral child of `parent`, and returns its path.
    async fn register(&self, parent: &str) -> Result<(String, OwnedNode), RegistryError> {
        let Shared { service, paths, .. } = &*self.shared;
        let path = format!("{parent}/{}", Uuid::new_v4().simple());
        let node = OwnedNode::at(service, path.clone());
        loop {
            match service.session().create_passing(&path, b"", false).await {
                Err(RegistryError::Absent) => service.session().create_container(&paths.writers).await?,
                created => return Ok((created?, node)),
            }
            if parent != paths.writers {
                service.create_container(parent).await?;
            }
        }
    }
}

fn has_writer(names: &[String]) -> bool {
    names.iter().any(|name| name != READERS)
}

/// Drops the copy when a writer appears, a plain client changes the node or deletes the reader's, or a watch
/// fails.
async fn invalidate(cache: Weak<Shared>, reader: String, modified: Option<Zxid>) {
    let parts = cache.upgrade().map(|cache| (cache.service.session().clone(), cache.paths.clone()));
    let Some((session, paths)) = parts else { return };
    tokio::select! {
        _ = session.wait_children(&paths.writers, deadline_after(TIMEOUT_MAX), has_writer) => {}
        _ = session.wait_changed(&paths.node, modified) => {}
        _ = session.wait_gone(&reader, TIMEOUT_MAX) => {}
    }
    if let Some(cache) = cache.upgrade() {
        cache.entry.lock().take();
    }
}
