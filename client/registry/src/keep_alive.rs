//! The probes that renew a lease, for brokers and locks. A probe is a `sync`, which the ensemble's leader answers.

use std::time::Duration;

use tokio::sync::watch;

use crate::lease::Moment;
use crate::stalls::Stalls;
use crate::{RegistryError, Session, clock};

/// Probes per session time-out.
const PROBES: u32 = 6;

/// Probes a session, and adapts the next session's time-out to the stalls that it measures.
pub struct KeepAlive {
    session: Session,
    generation: watch::Receiver<u64>,
    stalls: Stalls,
    /// When the last answered call was sent.
    last_contact: Moment,
}

impl KeepAlive {
    /// Starts with a session that the ensemble has just answered.
    pub fn new(session: Session) -> Self {
        Self {
            generation: session.generation(),
            session,
            stalls: Stalls::default(),
            last_contact: clock::moment(),
        }
    }

    /// Goes on with a new session that the ensemble has just answered.
    pub fn restart(&mut self) {
        self.last_contact = clock::moment();
    }

    /// Probes session `id`. Returns when the probe was sent and the session's time-out, or `None` if the session has
    /// been replaced. Fails as [`Session::get`] does.
    pub async fn probe(&mut self, id: i64) -> Result<Option<(Moment, Duration)>, RegistryError> {
        let sent = clock::moment();
        let (answered, timeout) = self.session.touch().await?;
        // After a long silence the expiry may be decided but not applied yet. A `sync` is still answered then, but a
        // write is ordered after the expiry and refused.
        if clock::moment() >= self.last_contact.plus(timeout) {
            self.session.prove().await?;
        }
        if answered != id {
            return Ok(None);
        }
        self.last_contact = sent;
        // A slow answer is a stall too, of this machine or of the ensemble's.
        let now = clock::moment();
        self.stalls.measured(now, now.since(sent));
        Ok(Some((sent, timeout)))
    }

    /// Waits at least `minimum` for the next probe to be due, or until the session is replaced.
    pub async fn pause(&mut self, minimum: Duration) {
        let pause = (self.session.timeout() / PROBES).max(minimum);
        let due = clock::moment().plus(pause);
        if tokio::time::timeout(pause, self.generation.changed()).await.is_err() {
            let now = clock::moment();
            self.stalls.measured(now, now.since(due));
        }
        self.session.ask_for(self.stalls.session_timeout(clock::moment(), self.session.asked_timeout()));
    }
}
