//! Finds the session of a fetch. Connections own the sessions, so nobody evicts another client's, and none
//! outlives its client. A consumer with a pool of connections may continue its session on any of them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchRequest;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::RequestContext;
use super::fetch_session::Session;
use crate::partition::FetchOrigin;
use crate::security::Identity;

/// The most sessions per connection. Clients use one.
const SESSIONS_MAX: usize = 4;
/// The epoch of a request that creates a session.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a request that ends its session, or has none.
const FINAL_EPOCH: i32 = -1;

type SessionLock = tokio::sync::Mutex<Session>;

/// The sessions that one connection has used, oldest first.
#[derive(Default)]
pub(super) struct FetchSessions(Mutex<Vec<(i32, Arc<SessionLock>)>>);

/// The sessions of all consumers, by id.
#[derive(Default)]
pub struct ConsumerSessions(Mutex<HashMap<i32, Entry>>);

struct Entry {
    creator: Arc<Identity>,
    session: Weak<SessionLock>,
}

impl FetchSessions {
    fn keep(&self, id: i32, session: &Arc<SessionLock>) {
        let mut open = self.0.lock();
        if open.len() == SESSIONS_MAX {
            open.remove(0);
        }
        open.push((id, Arc::clone(session)));
    }
}

impl ConsumerSessions {
    fn insert(&self, id: i32, entry: Entry) {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            // Pruning on every call would be quadratic in the number of consumers.
            all.retain(|_, entry| entry.session.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        all.entry(id).or_insert(entry);
    }
}

/// Locks the session that a request continues or creates, or a temporary one.
pub(super) async fn lock(
    context: &RequestContext,
    body: &FetchRequest,
    origin: FetchOrigin,
) -> Result<OwnedMutexGuard<Session>, ErrorCode> {
    let (id, epoch, connection) = (body.session_id, body.session_epoch, &context.connection);
    if epoch != INITIAL_EPOCH && epoch != FINAL_EPOCH {
        let mut session =
            find(context, origin, id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?.lock_owned().await;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        session.epoch = epoch.checked_add(1).unwrap_or(1);
        return Ok(session);
    }
    if id != 0 {
        connection.fetch_sessions.0.lock().retain(|(known, _)| *known != id);
    }
    let id = if epoch == INITIAL_EPOCH { rand::random_range(1..i32::MAX) } else { 0 };
    let session = Arc::new(SessionLock::new(Session::new(id)));
    if id != 0 {
        connection.fetch_sessions.keep(id, &session);
        if origin.is_consumer() {
            let entry = Entry { creator: connection.identity(), session: Arc::downgrade(&session) };
            context.consumer_sessions.insert(id, entry);
        }
    }
    Ok(session.lock_owned().await)
}

fn find(context: &RequestContext, origin: FetchOrigin, id: i32) -> Option<Arc<SessionLock>> {
    let connection = &context.connection;
    if let Some((_, session)) = connection.fetch_sessions.0.lock().iter().find(|(known, _)| *known == id) {
        return Some(Arc::clone(session));
    }
    // A response would show another user the session's topics.
    let is_own =
        |entry: &&Entry| origin.is_consumer() && entry.creator.principal == connection.identity().principal;
    let session = context.consumer_sessions.0.lock().get(&id).filter(is_own)?.session.upgrade()?;
    connection.fetch_sessions.keep(id, &session);
    Some(session)
}
