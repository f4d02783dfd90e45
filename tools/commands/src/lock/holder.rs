//! A held lock, and the times by which its command must have ended.

use std::convert::Infallible;
use std::time::Duration;

use loggos_client::lock::{Held, LockError, LockService, Mode};
use loggos_registry::Session;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{CLOSE_TIMEOUT, RETRY_PAUSE};
use crate::job::{self, Deadlines};

/// How long Loggos' coordinator keeps the lock after the holder's session has expired.
pub const LOCK_DELAY: Duration = Duration::from_secs(5);
/// The part of the lock-delay that is left for SIGKILL to take effect.
const KILL_MARGIN: Duration = Duration::from_secs(1);

/// Without a lock-delay, the signals come so many parts of the session timeout before the lease's end.
const EARLY_TERMINATE_PARTS: i64 = 8;
const EARLY_KILL_PARTS: i64 = 24;
/// A command starts only if it may run for this part of the session timeout without a renewal.
const START_PARTS: i64 = 4;

/// The shortest pause between two looks at the lease.
const RENEWAL_POLL_MIN_MS: i64 = 10;

/// What the coordinator has granted to the holder's session.
#[derive(Clone, Copy)]
struct Terms {
    session_timeout_ms: i64,
    has_lock_delay: bool,
}

impl Terms {
    /// The session can't expire before `lease_end`, and no other holder begins until the lock-delay after
    /// that. Both signals come before then.
    const fn deadlines(self, lease_end: i64) -> Deadlines {
        if self.has_lock_delay {
            let grace_ms = LOCK_DELAY.saturating_sub(KILL_MARGIN).as_millis() as i64;
            Deadlines { terminate_at: lease_end, kill_at: lease_end + grace_ms }
        } else {
            Deadlines {
                terminate_at: lease_end - self.session_timeout_ms / EARLY_TERMINATE_PARTS,
                kill_at: lease_end - self.session_timeout_ms / EARLY_KILL_PARTS,
            }
        }
    }
}

pub struct Holder {
    pub held: Held,
    terms: Terms,
}

impl Holder {
    /// Waits for the lock until `deadline`, through outages and lost sessions.
    pub async fn acquire(service: &LockService, path: &str, deadline: Instant) -> Result<Self, LockError> {
        let lock = service.lock(path)?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let identifier = format!("{host} pid {}", std::process::id());

        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match lock.acquire(Mode::Exclusive, identifier.as_bytes(), left).await {
                Ok(held) => {
                    // The terms are those of the holder's session if that still has the lease afterwards.
                    let holder = Self { held, terms: terms(service.session()).await };
                    if holder.wait_for_lease().await.is_some() {
                        return Ok(holder);
                    }
                }
                Err(LockError::SessionLost) => {}
                Err(LockError::Registry(error)) if error.retriable() => {}
                Err(error) => return Err(error),
            }

            if Instant::now() >= deadline {
                return Err(LockError::Timeout);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn deadlines(&self) -> Option<Deadlines> {
        let lease_end = self.held.lease_end()?;
        Some(self.terms.deadlines(job::millis(lease_end)))
    }

    /// Waits until the lease is long enough to start a command; `None` if the lock is lost first.
    pub async fn wait_for_lease(&self) -> Option<Deadlines> {
        loop {
            let needed = job::now() + self.terms.session_timeout_ms / START_PARTS;
            if let Some(deadlines) = self.deadlines()
                && deadlines.terminate_at >= needed
            {
                return Some(deadlines);
            }

            tokio::select! {
                () = self.held.lost() => return None,
                () = sleep(RETRY_PAUSE) => {}
            }
        }
    }

    /// Postpones the deadlines as the lease is renewed. In jeopardy the last ones stay, and pass.
    pub async fn publish_deadlines(&self, published: &watch::Sender<Option<Deadlines>>) -> Infallible {
        loop {
            let mut pause = RETRY_PAUSE;
            if let Some(deadlines) = self.deadlines() {
                published.send_replace(Some(deadlines));
                let left_ms = deadlines.terminate_at - job::now();
                pause = Duration::from_millis((left_ms / 4).max(RENEWAL_POLL_MIN_MS).unsigned_abs());
            }

            tokio::select! {
                () = self.held.lost() => break,
                () = sleep(pause) => {}
            }
        }

        // Somebody may have deleted the holder's node, and then the next holder is starting now.
        published.send_replace(Some(Deadlines::immediate()));
        std::future::pending().await
    }

    /// Call it only once no process of the command is left.
    pub async fn release(self) {
        if self.held.is_held() {
            self.held.release().await;
        } else {
            // The coordinator is probably out of reach, and frees the lock by itself.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.held.release()).await;
        }
    }
}

/// The lock service only logs a lock-delay that it couldn't set, so this sets it again to be certain.
async fn terms(session: &Session) -> Terms {
    let has_lock_delay = loop {
        match session.set_linger(LOCK_DELAY).await {
            Err(error) if error.retriable() => sleep(RETRY_PAUSE).await,
            outcome => break outcome.is_ok(),
        }
    };
    Terms { session_timeout_ms: session.timeout().as_millis() as i64, has_lock_delay }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sigterm_precedes_sigkill_and_that_the_next_holder(
            session_timeout_ms in 100i64..600_000,
            has_lock_delay: bool,
            lease_end in 0i64..1 << 50,
        ) {
            let deadlines = Terms { session_timeout_ms, has_lock_delay }.deadlines(lease_end);
            let delay_ms = if has_lock_delay { LOCK_DELAY.as_millis() as i64 } else { 0 };

            prop_assert!(deadlines.terminate_at <= lease_end);
            prop_assert!(deadlines.terminate_at < deadlines.kill_at);
            prop_assert!(deadlines.kill_at < lease_end + delay_ms);
        }
    }
}
