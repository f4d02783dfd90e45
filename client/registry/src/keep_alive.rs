//! The probes that renew a lease, for brokers and locks. A probe is a `sync`, which goes through the leader.

use std::time::Duration;

use loggos_boxed::boxed;
use tokio::sync::watch;

use crate::declared_timeout::DeclaredTimeout;
use crate::lease::Moment;
use crate::session::Established;
use crate::stalls::Stalls;
use crate::{RegistryError, Session, clock};

/// Probes per session timeout.
const PROBES: u32 = 6;

/// Probes a session. It adapts a broker's timeout to the probes' latency, and the next session's to the
/// stalls.
pub struct KeepAlive {
    session: Session,
    generation: watch::Receiver<u64>,
    stalls: Stalls,
    /// The session cannot expire before then.
    alive_until: Moment,
    /// The session that was probed last. Holding it keeps it from being closed while a lease rests on it.
    probed: Option<Established>,
    declared: Option<DeclaredTimeout>,
}

impl KeepAlive {
    /// Starts with a session that has just had a response.
    pub fn new(session: Session) -> Self {
        Self {
            generation: session.generation(),
            alive_until: clock::moment().plus(session.established().shortest_timeout()),
            session,
            stalls: Stalls::default(),
            probed: None,
            declared: None,
        }
    }

    /// Continues with a new session that has just had a response. The lease on the old one must have ended.
    pub fn restart(&mut self) {
        self.alive_until = clock::moment().plus(self.session.established().shortest_timeout());
        self.probed = None;
    }

    /// Probes session `id`. Returns when the probe was sent and the session's timeout, or `None` if the
    /// session has been replaced. Fails as [`Session::get`] does.
    #[boxed]
    pub async fn probe(&mut self, id: i64) -> Result<Option<(Moment, Duration)>, RegistryError> {
        let session = self.session.established();
        if session.id() != id {
            return Ok(None);
        }

        let is_new_session = self.probed.as_ref().is_none_or(|last| last.id() != id);
        self.probed = Some(session.clone());
        if is_new_session {
            self.declared = session.declared_timeout(clock::moment());
        }

        let mut generation = self.generation.clone();
        generation.mark_unchanged();
        tokio::select! {
            probed = self.exchange(&session) => probed.map(Some),
            _ = generation.changed() => Ok(None),
        }
    }

    async fn exchange(&mut self, session: &Established) -> Result<(Moment, Duration), RegistryError> {
        if let Some(declared) = &mut self.declared
            && let Some(timeout) = declared.next_write(clock::moment())
        {
            session.declare(timeout).await?;
            declared.written(timeout);
            tracing::info!(?timeout, "the session timeout follows the coordinator's latency");
        }

        let timeout =
            self.declared.as_ref().map_or_else(|| session.shortest_timeout(), DeclaredTimeout::relied);
        let sent = clock::moment();
        session.sync().await?;
        let now = clock::moment();

        // A slow response is a stall too, of this machine or of the ensemble's.
        self.stalls.measured(now, now.since(sent));
        if let Some(declared) = &mut self.declared {
            declared.measured(Duration::from_millis(now.since(sent).unsigned_abs()), now);
            session.set_needed_timeout(declared.needed());
        }

        // After a long silence the expiry may be decided but not applied yet. A `sync` still succeeds then,
        // but a write is ordered after the expiry and rejected.
        if now >= self.alive_until {
            session.prove().await?;
        }
        self.alive_until = sent.plus(timeout);
        Ok((sent, timeout))
    }

    /// Waits at least `minimum` for the next probe to be due, or until the session is replaced.
    #[boxed]
    pub async fn pause(&mut self, minimum: Duration) {
        let timeout = self.declared.as_ref().map_or_else(|| self.session.timeout(), DeclaredTimeout::relied);
        let pause = (timeout / PROBES).max(minimum);
        let due = clock::moment().plus(pause);
        if tokio::time::timeout(pause, self.generation.changed()).await.is_err() {
            let now = clock::moment();
            self.stalls.measured(now, now.since(due));
        }

        self.session.ask_for(self.stalls.session_timeout(clock::moment(), self.session.asked_timeout()));
    }
}
