//! The loaded state of `_schemas`: catching up, and appending by compare-and-set. It has no task of its own,
//! and neither connects nor loads before its first use.

use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::{ClientError, Cluster, ErrorCode, TopicName};
use loggos_schema::{Guid, Schema, SchemaId, Strictness};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cache::Cache;
use crate::change::{self, Decision};
use crate::error::Error;
use crate::inheritance;
use crate::model::{Level, NewSchema, Stored, Version};
use crate::record::Entry;
use crate::register::{self, Request, View};
use crate::rights::{PendingAudit, Permission, Rights, Unrestricted};
use crate::state::{Catalog, Lookup, Resolution, Selector};
use crate::subject;
use crate::topic::{LogId, Topic};

loggos_metrics::declare! {
    LOADED: Gauge(Bytes) = "loggos_schemas_loaded_bytes", "Memory of the loaded schemas; new ones are rejected at 256 MiB";
    CACHED: Gauge(Bytes) = "loggos_schemas_cache_bytes", "Estimated memory of the parsed schemas that are cached";
    MISSES: Counter(Count) = "loggos_schemas_cache_misses_total", "Stored schemas that were parsed because the cache lacked them";
    SKIPPED: Gauge(Count) = "loggos_schemas_skipped_records", "Records of _schemas that are unknown or broken";
    CONFLICTS: Counter(Count) = "loggos_schemas_conflicts_total", "Appends to _schemas that lost against another broker's, and were repeated";
}

const READ_TIMEOUT: Duration = Duration::from_secs(8);
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one broker may take to respond before the request starts over.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a loaded schema is served without a check for its deletion.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request for a loaded schema waits for that check.
const REFRESH_WAIT: Duration = Duration::from_millis(200);
/// A state that is older may have missed tombstones, which compaction keeps for a day.
const RELOAD_AGE: Duration = Duration::from_secs(12 * 3600);
/// How long connections are reused. New ones follow a change of the cluster's security mode.
const REUSE: Duration = Duration::from_secs(60);
/// How long a request waits to learn whether its own subject has an id that another has too.
const SUBJECT_WAIT: Duration = Duration::from_secs(2);
/// The memory of the parsed schemas.
const PARSED_BYTES_MAX: usize = 32 << 20;
/// How many threads parse and compare schemas at a time.
const CHECKS_MAX: usize = 2;

/// By context, id and GUID.
type Parsed = Cache<(String, i32, Guid), Result<Arc<Schema>, Error>>;
type Connect = Box<dyn Fn() -> Option<Cluster> + Send + Sync>;

/// The schemas of a cluster. Clones share them.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    connect: Connect,
    cluster: Mutex<Option<(Cluster, Instant)>>,
    reader: tokio::sync::Mutex<Reader>,
    /// The reader's state when it had last caught up.
    loaded: Mutex<Loaded>,
    refreshed: Mutex<Option<Instant>>,
    /// When a request last waited for `SUBJECT_WAIT` in vain.
    stalled: Mutex<Option<Instant>>,
    /// Writers of one broker take turns instead of racing.
    writing: tokio::sync::Mutex<()>,
    checks: Arc<Semaphore>,
    parsed: Mutex<Parsed>,
}

#[derive(Clone, Default)]
struct Loaded {
    state: Arc<Catalog>,
    /// `None` if the topic doesn't exist.
    topic: Option<LogId>,
}

/// The progress of reading `_schemas`. It keeps what a cancelled catch-up has read.
#[derive(Default)]
struct Reader {
    loaded: Loaded,
    /// When the last complete catch-up began.
    current_at: Option<Instant>,
    /// When the last complete catch-up began, or before the first one, when the load began.
    valid_at: Option<Instant>,
}

/// What is loaded, and what is wrong with it.
pub struct Inventory {
    pub subjects: usize,
    pub versions: usize,
    /// Ids with two schemas, missing references, and schemas that can't be parsed.
    pub problems: Vec<String>,
    /// Skipped records, and settings that have no effect or another one.
    pub notes: Vec<String>,
}

fn timed_out() -> ClientError {
    ClientError::Timeout { what: "a request about the topic _schemas".to_owned(), after: ATTEMPT_TIMEOUT }
}

async fn attempt<T>(request: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    timeout(ATTEMPT_TIMEOUT, request).await.unwrap_or_else(|_| Err(timed_out()))
}

fn unavailable(last: Option<ClientError>) -> Error {
    Error::Unavailable(last.map_or_else(|| "the request has timed out".to_owned(), |error| error.to_string()))
}

impl Store {
    /// `connect` makes a client that may read the topic, and for changes create and write it.
    pub fn new(connect: impl Fn() -> Option<Cluster> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner {
            connect: Box::new(connect),
            cluster: Mutex::default(),
            reader: tokio::sync::Mutex::default(),
            loaded: Mutex::default(),
            refreshed: Mutex::default(),
            stalled: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            parsed: Mutex::new(Parsed::new(loggos_budget::fitted(PARSED_BYTES_MAX, 8), |parsed| {
                parsed.as_ref().map_or(0, |schema| schema.memory())
            })),
        }))
    }

    /// A tool's view of a cluster's schemas.
    pub fn of(cluster: &Cluster) -> Self {
        let cluster = cluster.clone();
        Self::new(move || Some(cluster.clone()))
    }

    fn topic(&self) -> Result<Topic, ClientError> {
        let mut kept = self.0.cluster.lock();
        if kept.as_ref().is_none_or(|(_, made)| made.elapsed() >= REUSE) {
            *kept = (self.0.connect)().map(|cluster| (cluster, Instant::now()));
        }
        kept.as_ref().map(|(cluster, _)| Topic(cluster.clone())).ok_or(ClientError::Closed)
    }

    /// Whether the cluster may have a topic of this name. A topic that is closed to the user counts.
    pub(crate) async fn may_have_topic(&self, name: &TopicName) -> Result<bool, Error> {
        let failed = |error: ClientError| unavailable(Some(error));
        let Topic(cluster) = self.topic().map_err(failed)?;
        let metadata = attempt(cluster.refresh_now(std::slice::from_ref(name))).await.map_err(failed)?;
        Ok(metadata
            .topics
            .get(name)
            .is_some_and(|topic| topic.error != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
    }

    /// Prepares another attempt after a failure, unless that would be futile.
    async fn recover(&self, error: &ClientError) -> Result<(), Error> {
        *self.0.cluster.lock() = None;
        if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) {
            return Err(Error::TopicDenied(error.to_string()));
        } else if *error == ClientError::Closed {
            return Err(Error::Unavailable(error.to_string()));
        }

        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    pub(crate) fn state(&self) -> Arc<Catalog> {
        Arc::clone(&self.0.loaded.lock().state)
    }

    /// Loads all that was acknowledged before this call. Concurrent calls share their requests.
    #[boxed]
    pub async fn catch_up(&self) -> Result<(), Error> {
        let called = Instant::now();
        let mut last = None;
        let reading = Box::pin(async {
            let mut reader = self.0.reader.lock().await;
            // Only a read that began after this call is sure to see all that was acknowledged before it.
            while reader.current_at.is_none_or(|at| at <= called) {
                if let Err(error) = self.read(&mut reader).await {
                    self.recover(last.insert(error)).await?;
                }
            }
            Ok(())
        });

        let outcome = timeout(READ_TIMEOUT, reading).await;
        outcome.unwrap_or_else(|_| Err(unavailable(last)))
    }

    pub(crate) async fn current(&self) -> Result<Arc<Catalog>, Error> {
        self.catch_up().await.map(|()| self.state())
    }

    async fn read(&self, reader: &mut Reader) -> Result<(), ClientError> {
        let began = Instant::now();
        let topic = self.topic()?;
        let (id, end) = attempt(topic.end()).await?.unzip();

        let is_expired = reader.valid_at.is_some_and(|at| at.elapsed() > RELOAD_AGE);
        // What was read may no longer be a prefix of the log, so the load starts over. Requests keep the old
        // state until the new one is complete.
        if id != reader.loaded.topic || end.is_some_and(|end| end < reader.loaded.state.end) || is_expired {
            *reader = Reader {
                loaded: Loaded { state: Arc::default(), topic: id },
                current_at: None,
                valid_at: Some(began),
            };
            self.0.parsed.lock().clear();
            CACHED.set(0.0);
        }

        while end.is_some_and(|end| reader.loaded.state.end < end) {
            let fetched = attempt(topic.fetch(reader.loaded.state.end, RETRY_PAUSE)).await?;
            let state = Arc::make_mut(&mut reader.loaded.state);
            for record in &fetched.records {
                state.apply(record.key.as_deref(), record.value.as_deref());
            }
            state.end = fetched.next.raw();
            LOADED.set(state.bytes as f64);
            SKIPPED.set(state.skipped as f64);
        }

        reader.current_at = Some(began);
        reader.valid_at = Some(began);
        *self.0.refreshed.lock() = Some(began);
        *self.0.loaded.lock() = reader.loaded.clone();
        Ok(())
    }

    /// Starts a catch-up if the last one is old, so that a hard deletion reaches every broker.
    fn refresh(&self) -> Option<JoinHandle<()>> {
        let mut refreshed = self.0.refreshed.lock();
        if refreshed.is_none_or(|at| at.elapsed() < REFRESH_INTERVAL) {
            return None;
        }

        *refreshed = Some(Instant::now());
        let store = self.clone();
        let runtime = tokio::runtime::Handle::try_current().ok()?;
        // What is loaded stays valid if this fails.
        Some(runtime.spawn(async move { drop(store.catch_up().await) }))
    }

    async fn refresh_and_wait(&self) {
        if let Some(refreshing) = self.refresh() {
            let _ = timeout(REFRESH_WAIT, refreshing).await;
        }
    }

    /// The loaded schema with this id in the subject that `name` gives for it, even a soft-deleted one. All
    /// contexts count, the default one first.
    pub fn in_subject(&self, id: SchemaId, name: &dyn Fn(&Stored) -> Option<String>) -> Option<Arc<Stored>> {
        self.refresh();
        self.state().in_subject(id, name).map(|version| Arc::clone(&version.schema))
    }

    /// Whether any context has this id among its loaded schemas.
    pub fn has_id(&self, id: SchemaId) -> bool {
        self.refresh();
        self.state().with_id_anywhere(id).next().is_some()
    }

    /// The loaded versions that have this schema.
    pub fn versions_of(&self, schema: &Stored) -> Vec<Version> {
        self.state().with_id(&schema.context, SchemaId::Id(schema.id)).cloned().collect()
    }

    /// Parses a loaded schema, or returns what an earlier call has.
    pub fn parse(&self, schema: &Stored) -> Result<Arc<Schema>, Error> {
        self.parse_in(&self.state(), schema)
    }

    fn parse_in(&self, state: &Catalog, schema: &Stored) -> Result<Arc<Schema>, Error> {
        let key = (schema.context.clone(), schema.id, schema.guid);
        if let Some(known) = self.0.parsed.lock().get(&key) {
            return known;
        }

        MISSES.increment(1);
        let parsed = register::parse(state, schema, Strictness::Lenient).map(Arc::new);

        // An import may still bring a missing reference.
        if !matches!(parsed, Err(Error::MissingReference(..))) {
            let mut cache = self.0.parsed.lock();
            cache.insert(key, parsed.clone());
            CACHED.set(cache.bytes() as f64);
        }
        parsed
    }

    /// Runs work that parses, compares or lists schemas on a thread that may block.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        state: Arc<Catalog>,
        work: impl FnOnce(&View<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let store = self.clone();
        let deadline = Instant::now() + READ_TIMEOUT;
        let late = || Error::Unavailable("checking the schema takes too long".to_owned());
        let permit =
            timeout_at(deadline, Arc::clone(&self.0.checks).acquire_owned()).await.map_err(|_| late())?;

        let working = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let in_time = || if Instant::now() < deadline { Ok(()) } else { Err(late()) };
            let parsed = |schema: &Stored| in_time().and_then(|()| store.parse_in(&state, schema));
            work(&View { state: &state, parsed: &parsed, in_time: &in_time })
        });
        working.await.map_err(|error| Error::Unavailable(error.to_string()))?
    }

    /// Decides on the current state and appends the decision right after it, until that succeeds. The caller
    /// has caught up.
    ///
    /// The append names the offset at which the state ends, and fails if the log ends elsewhere. So a
    /// decision that another writer has overtaken is not stored, but made again.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        rights: &dyn Rights,
        decide: impl Fn(&View<'_>) -> Result<Decision<T>, Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let decide = Arc::new(decide);
        let mut last = None;
        let writing = Box::pin(async {
            let mut turn = None;
            let mut uncertain = None::<(i64, Decision<T>)>;
            let mut audit = PendingAudit { rights, action: None };
            loop {
                let Loaded { state, topic } = self.0.loaded.lock().clone();
                // Deciding again would report a deletion that has succeeded as a repeated one.
                if let Some((offset, earlier)) = uncertain.take_if(|(offset, _)| *offset < state.end)
                    && self.holds(offset, &earlier.entries).await
                {
                    audit.succeeded(&earlier.action);
                    return Ok(earlier.outcome);
                }

                let decide = Arc::clone(&decide);
                let offset = state.end;
                let decision = self.compute(state, move |view| (*decide)(view)).await?;
                if decision.entries.is_empty() {
                    return Ok(decision.outcome);
                }
                if let Some(needed) = decision.needs.clone() {
                    needed.require(rights)?;
                }

                // Only a request that appends waits for its turn, and the writer before it may change the
                // state.
                if turn.is_none() {
                    turn = Some(self.0.writing.lock().await);
                    if self.state().end != offset {
                        continue;
                    }
                }

                let earlier_action = audit.action.replace(decision.action.clone());
                match self.append(topic.map(|_| offset), &decision.entries).await {
                    Ok(Appended::Yes) => {
                        audit.succeeded(&decision.action);
                        // The next writer, and the next request of this caller, start from here.
                        let _ = timeout(REFRESH_WAIT, self.catch_up()).await;
                        return Ok(decision.outcome);
                    }
                    Ok(Appended::ReadOnly) => {
                        audit.action = earlier_action;
                        return Err(Error::NotWritable);
                    }
                    Ok(Appended::Again) => audit.action = earlier_action,
                    Err(error) => {
                        uncertain = Some((offset, decision));
                        self.recover(last.insert(error)).await?;
                    }
                }
                self.catch_up().await?;
            }
        });

        let outcome = timeout(WRITE_TIMEOUT, writing).await;
        outcome.unwrap_or_else(|_| Err(unavailable(last)))
    }

    /// One attempt to append at `offset`; without one, it creates the topic.
    async fn append(&self, offset: Option<i64>, entries: &[Entry]) -> Result<Appended, ClientError> {
        let topic = self.topic()?;
        let Some(offset) = offset else {
            topic.create().await?;
            return Ok(Appended::Again);
        };

        if !attempt(topic.is_writable()).await? {
            return Ok(Appended::ReadOnly);
        }

        let is_appended = attempt(topic.append(offset, entries)).await?;
        if is_appended {
            return Ok(Appended::Yes);
        }

        CONFLICTS.increment(1);
        // The winner's batch can't be read before it is replicated.
        let _ = timeout(2 * RETRY_PAUSE, topic.fetch(offset, RETRY_PAUSE)).await;
        Ok(Appended::Again)
    }

    /// Whether the topic is known to have these records at `offset`.
    async fn holds(&self, offset: i64, entries: &[Entry]) -> bool {
        let Ok(topic) = self.topic() else { return false };
        let fetched = attempt(topic.fetch(offset, Duration::ZERO)).await.map(|fetched| fetched.records);
        let found = fetched.unwrap_or_default().into_iter().take(entries.len());
        found
            .map(|record| Entry { key: record.key.unwrap_or_default(), value: record.value })
            .eq(entries.iter().cloned())
    }

    /// Only a miss needs the topic.
    pub(crate) async fn resolve(&self, lookup: Lookup<'_>, rights: &dyn Rights) -> Result<Resolution, Error> {
        self.refresh_and_wait().await;

        let is_stalled = self.0.stalled.lock().is_some_and(|at| at.elapsed() < READ_TIMEOUT);
        let name = subject::split(lookup.subject).1;
        // Ids repeat across contexts. If only another subject has this one, the requested subject may just
        // have got it for another schema, so a short catch-up comes first.
        match self.state().resolve(lookup, rights) {
            Ok(found) if name.is_empty() || subject::split(&found.0.subject).1 == name => return Ok(found),
            Ok(found) if is_stalled => return Ok(found),
            Ok(_) => {
                let is_late = timeout(SUBJECT_WAIT, self.catch_up()).await.is_err();
                *self.0.stalled.lock() = is_late.then(Instant::now);
            }
            Err(_) => self.catch_up().await?,
        }

        self.state().resolve(lookup, rights)
    }

    /// The schema with this id, preferably that of `subject`, which may also be a context or empty.
    #[boxed]
    pub async fn schema(
        &self,
        id: SchemaId,
        subject: &str,
        rights: &dyn Rights,
    ) -> Result<Arc<Stored>, Error> {
        self.refresh_and_wait().await;
        // Each produce request comes here, so a loaded id needs no catch-up, whichever subject has it.
        if let Ok((version, _)) = self.state().resolve(Lookup::new(id, subject), rights) {
            return Ok(version.schema);
        }
        self.current().await?.resolve(Lookup::new(id, subject), rights).map(|(version, _)| version.schema)
    }

    #[boxed]
    pub async fn latest(&self, subject: &str, rights: &dyn Rights) -> Result<Version, Error> {
        self.current()
            .await?
            .select_for(&subject::qualify("", subject), Selector::Latest, false, rights)
            .cloned()
    }

    /// One version, even a soft-deleted one.
    pub async fn version(&self, subject: &str, number: i32, rights: &dyn Rights) -> Result<Version, Error> {
        self.current()
            .await?
            .select_for(&subject::qualify("", subject), Selector::Number(number), true, rights)
            .cloned()
    }

    /// The latest version of each subject that the caller may describe.
    #[boxed]
    pub async fn subjects(&self, rights: &dyn Rights) -> Result<Vec<Version>, Error> {
        let state = self.current().await?;
        let live: Vec<&Version> = state.all().filter(|one| !one.is_deleted).collect();
        let latest =
            live.chunk_by(|one, next| one.subject == next.subject).filter_map(|all| all.last().copied());
        Ok(latest.filter(|one| Permission::describe(&one.subject).is_in(rights)).cloned().collect())
    }

    /// A subject's versions, with the soft-deleted ones.
    #[boxed]
    pub async fn versions(&self, subject: &str, rights: &dyn Rights) -> Result<Vec<Version>, Error> {
        Permission::describe(subject).require(rights)?;
        let state = self.current().await?;
        state.select(subject, Selector::Latest, true)?;
        Ok(state.versions(subject).cloned().collect())
    }

    /// The compatibility level that applies to a subject.
    #[boxed]
    pub async fn level(&self, subject: &str, rights: &dyn Rights) -> Result<Level, Error> {
        Permission::describe(subject).require(rights)?;
        Ok(self.current().await?.config(subject).compatibility_level.unwrap_or_default())
    }

    /// Adds a schema to a subject, or returns the version that it is already.
    #[boxed]
    pub async fn register(
        &self,
        subject: &str,
        schema: NewSchema,
        rights: &Arc<dyn Rights>,
    ) -> Result<Version, Error> {
        let state = self.current().await?;
        let request =
            Request::new(&state, &subject::qualify("", subject), schema, false, Arc::clone(rights))?;
        self.write(&**rights, move |view| request.register(view)).await
    }

    /// Keeps all ids so far, and the next `margin` of each context, from being given. Returns the greatest id
    /// of the default context before.
    #[boxed]
    pub async fn skip_ids(&self, margin: i32) -> Result<i32, Error> {
        self.catch_up().await?;
        self.write(&Unrestricted, move |view| Ok(change::skip_ids(view.state, margin))).await
    }

    /// Checks all that the topic holds; `None` if it doesn't exist. It blocks while it parses every schema.
    #[boxed]
    pub async fn inventory(&self) -> Result<Option<Inventory>, Error> {
        let state = self.current().await?;
        if self.0.loaded.lock().topic.is_none() {
            return Ok(None);
        }

        let all: Vec<&Version> = state.all().collect();
        let mut problems = Vec::new();
        for Version { subject, version, schema, .. } in &all {
            let first = state.with_id(&schema.context, SchemaId::Id(schema.id)).next();
            if let Some(first) = first.filter(|first| first.schema.text != schema.text) {
                let id = schema.id;
                let other = &first.subject;
                let number = first.version;
                problems.push(format!("id {id} has two schemas: {other} version {number}, which it resolves to, and {subject} version {version}"));
            }
            if let Err(error) = self.parse(schema) {
                problems.push(format!("{subject} version {version}: {error}"));
            }
        }

        let mut notes = Vec::new();
        if state.skipped > 0 {
            notes.push(format!("{} unknown or broken records are skipped", state.skipped));
        }
        for (scope, config) in &state.configs {
            notes.extend(
                config.unsupported().map(|name| format!("{name} in the config of '{scope}' has no effect")),
            );
        }
        notes.extend(inheritance::notes(&state));

        let subjects = all.chunk_by(|one, next| one.subject == next.subject).count();
        Ok(Some(Inventory { subjects, versions: all.len(), problems, notes }))
    }
}

enum Appended {
    Yes,
    /// Another batch has the offset, or the topic is new.
    Again,
    ReadOnly,
}
