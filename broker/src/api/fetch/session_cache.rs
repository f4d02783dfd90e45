//! Finds the session of a fetch. Sessions belong to connections, so no client can evict another client's
//! session. A consumer may continue its session on any connection, even shortly after its previous connection
//! has closed.
//!
//! A consumer without a session names the same partitions in every request. If there are many, the connection
//! keeps an implicit session, which saves looking up and watching the partitions each time.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchRequest;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OwnedMutexGuard;

use super::session::CachedFetchSession;
use crate::api::RequestContext;
use crate::partition::FetchOrigin;
use crate::security::ClientIdentity;

/// The most fetch sessions per connection. Ordinary clients use a single session.
const SESSIONS_MAX: usize = 4;
/// The epoch of a request that creates a session.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a request that ends its session, or has none.
const FINAL_EPOCH: i32 = -1;
/// How long a consumer's fetch session is kept after its connection has closed, so that the consumer can
/// continue the session on a new connection.
const LINGER: Duration = Duration::from_secs(3);
/// The most sessions that outlive their connections, and the most partitions in all of them.
const LINGERING_MAX: usize = 256;
const LINGERING_PARTITIONS_MAX: usize = 10_000;
/// If a consumer's sessionless Fetch names at least this many partitions, the connection keeps an implicit
/// session: a cache of the looked-up partitions that the client doesn't know of.
const IMPLICIT_PARTITIONS_MIN: usize = 16;

type SessionLock = tokio::sync::Mutex<CachedFetchSession>;
/// The sessions of closed connections with their partition counts, oldest first.
type LingeringSessions = Mutex<VecDeque<(usize, Arc<SessionLock>)>>;

/// The sessions that one connection has used, oldest first.
#[derive(Default)]
pub(crate) struct FetchSessions {
    open: Mutex<Vec<(i32, Arc<SessionLock>)>>,
    /// The broker's queue of sessions that outlive their connections. The reference is weak, so that no
    /// session keeps a stopped broker's logs open.
    lingering: OnceLock<Weak<LingeringSessions>>,
    implicit: Arc<Mutex<Option<ImplicitSession>>>,
}

struct ImplicitSession {
    session: Arc<SessionLock>,
    /// Whether a request has used the session since the last periodic check by `drop_when_unused`.
    was_used: bool,
}

/// The sessions of all consumers, by id.
#[derive(Default)]
pub struct ConsumerSessions {
    by_id: Mutex<HashMap<i32, ConsumerSessionEntry>>,
    lingering: Arc<LingeringSessions>,
}

/// A consumer's fetch session, with the identity that created it and so may continue it.
struct ConsumerSessionEntry {
    creator: Arc<ClientIdentity>,
    session: Weak<SessionLock>,
}

impl FetchSessions {
    fn keep(&self, id: i32, session: &Arc<SessionLock>, all: &ConsumerSessions) {
        self.lingering.get_or_init(|| Arc::downgrade(&all.lingering));
        let mut open = self.open.lock();
        if open.len() == SESSIONS_MAX {
            open.remove(0);
        }
        open.push((id, Arc::clone(session)));
    }

    fn implicit(&self) -> Arc<SessionLock> {
        let mut implicit = self.implicit.lock();
        let implicit = implicit.get_or_insert_with(|| {
            tokio::spawn(drop_when_unused(Arc::downgrade(&self.implicit)));
            ImplicitSession {
                session: Arc::new(SessionLock::new(CachedFetchSession::new(0))),
                was_used: false,
            }
        });
        implicit.was_used = true;
        Arc::clone(&implicit.session)
    }
}

/// Drops a connection's implicit session, the cache of partitions for sessionless fetches, once no request
/// has used it for `LINGER`. The client doesn't know of that session and never closes it, and it would keep
/// the files of deleted topics open.
async fn drop_when_unused(implicit: Weak<Mutex<Option<ImplicitSession>>>) {
    loop {
        tokio::time::sleep(LINGER).await;
        let Some(implicit) = implicit.upgrade() else { return };
        let mut implicit = implicit.lock();
        match &mut *implicit {
            Some(kept) if kept.was_used => kept.was_used = false,
            _ => {
                *implicit = None;
                return;
            }
        }
    }
}

impl Drop for FetchSessions {
    fn drop(&mut self) {
        let Some(lingering) = self.lingering.get().and_then(Weak::upgrade) else { return };
        self.open.get_mut().drain(..).for_each(|(_, session)| linger(&lingering, session));
    }
}

fn linger(lingering: &Arc<LingeringSessions>, session: Arc<SessionLock>) {
    // Keep only a consumer's session, and only if it isn't locked. A locked session is in use on another
    // connection, which keeps it alive.
    let size = session.try_lock().ok().filter(|idle| !idle.is_follower).map(|idle| idle.partition_count());
    let Some(size) = size else { return };
    let Ok(runtime) = Handle::try_current() else { return };

    let mut queue = lingering.lock();
    let partitions: usize = queue.iter().map(|(size, _)| size).sum();
    if queue.len() < LINGERING_MAX && partitions + size <= LINGERING_PARTITIONS_MAX {
        queue.push_back((size, session));
        let lingering = Arc::downgrade(lingering);
        runtime.spawn(async move {
            tokio::time::sleep(LINGER).await;
            if let Some(lingering) = lingering.upgrade() {
                // Each entry has its own timer of the same duration, so the entry that expires is always the
                // oldest.
                lingering.lock().pop_front();
            }
        });
    }
}

impl ConsumerSessions {
    fn insert(&self, id: i32, entry: ConsumerSessionEntry) {
        let mut all = self.by_id.lock();
        if all.len() == all.capacity() {
            // Remove the entries of ended sessions only when the map is full. Doing so on every call would be
            // quadratic in the number of consumers.
            all.retain(|_, entry| entry.session.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        all.entry(id).or_insert(entry);
    }
}

/// Returns the request's fetch session, locked: the session that the request continues, or a new session. A
/// sessionless request gets a temporary session, or, if a consumer names many partitions, the session that
/// the connection reuses for such requests.
pub(crate) async fn lock(
    context: &RequestContext,
    body: &FetchRequest,
    origin: FetchOrigin,
) -> Result<OwnedMutexGuard<CachedFetchSession>, ErrorCode> {
    let id = body.session_id;
    let epoch = body.session_epoch;
    let connection = &context.connection;
    if epoch != INITIAL_EPOCH && epoch != FINAL_EPOCH {
        let mut session =
            find(context, origin, id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?.lock_owned().await;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        session.epoch = epoch.checked_add(1).unwrap_or(1);
        return Ok(session);
    }

    // The initial and the final epoch both close the session that the request names.
    if id != 0 && find(context, origin, id).is_some() {
        context.consumer_sessions.by_id.lock().remove(&id);
        connection.fetch_sessions.open.lock().retain(|(known, _)| *known != id);
    }

    let partitions: usize = body.topics.iter().map(|topic| topic.partitions.len()).sum();
    if epoch == FINAL_EPOCH && origin.is_consumer() && partitions >= IMPLICIT_PARTITIONS_MIN {
        return Ok(connection.fetch_sessions.implicit().lock_owned().await);
    }

    let id = if epoch == INITIAL_EPOCH { rand::random_range(1..i32::MAX) } else { 0 };
    let session = Arc::new(SessionLock::new(CachedFetchSession::new(id)));
    if id != 0 {
        connection.fetch_sessions.keep(id, &session, &context.consumer_sessions);
        if origin.is_consumer() {
            let entry =
                ConsumerSessionEntry { creator: connection.identity(), session: Arc::downgrade(&session) };
            context.consumer_sessions.insert(id, entry);
        }
    }
    Ok(session.lock_owned().await)
}

fn find(context: &RequestContext, origin: FetchOrigin, id: i32) -> Option<Arc<SessionLock>> {
    let connection = &context.connection;
    if let Some((_, session)) = connection.fetch_sessions.open.lock().iter().find(|(known, _)| *known == id) {
        return Some(Arc::clone(session));
    }

    // Only the creator's principal may continue a session, because a response would reveal the session's
    // topics.
    let is_own = |entry: &&ConsumerSessionEntry| {
        origin.is_consumer() && entry.creator.principal == connection.identity().principal
    };
    let session = context.consumer_sessions.by_id.lock().get(&id).filter(is_own)?.session.upgrade()?;
    connection.fetch_sessions.keep(id, &session, &context.consumer_sessions);
    Some(session)
}
