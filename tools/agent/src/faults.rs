//! Faults that keep the agent from shipping, apart from single files: brokers, topics, sockets, the journal,
//! the disk.
//!
//! A fault is logged when it begins and when it ends, is listed in `/status` in between, and makes `--once`
//! fail. Subjects come from the configuration and the spools, so their number is bounded.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::AgentError;
use crate::loss::log_loss;

/// A fault that comes and goes is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Faults(Mutex<BTreeMap<String, Fault>>);

#[derive(Debug, Default)]
struct Fault {
    /// Absent once the fault has ended.
    reason: Option<String>,
    /// Whether the log's last line about this subject says that it is faulty.
    is_logged: bool,
    logged_at: Option<Instant>,
}

impl Faults {
    /// Records a fault, or updates its reason.
    pub fn report(&self, subject: &str, reason: impl Display) {
        if self.record(subject, &reason) {
            tracing::warn!("{subject}: {reason}");
        }
    }

    /// As `report`, for a fault that loses records.
    pub fn report_loss(&self, subject: &str, reason: impl Display) {
        if self.record(subject, &reason) {
            log_loss!(WARN, "{subject}: {reason}");
        }
    }

    /// Returns whether the fault is to be logged now.
    fn record(&self, subject: &str, reason: &dyn Display) -> bool {
        let mut faults = self.0.lock();
        let fault = faults.entry(subject.to_owned()).or_default();
        fault.reason = Some(reason.to_string());

        let is_due = !fault.is_logged && fault.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            fault.is_logged = true;
            fault.logged_at = Some(Instant::now());
        }
        is_due
    }

    pub fn clear(&self, subject: &str) {
        if let Some(fault) = self.0.lock().get_mut(subject) {
            fault.reason = None;
            if std::mem::take(&mut fault.is_logged) {
                tracing::info!("{subject}: the fault has ended");
            }
        }
    }

    pub fn current(&self) -> BTreeMap<String, String> {
        let faults = self.0.lock();
        faults.iter().filter_map(|(subject, fault)| Some((subject.clone(), fault.reason.clone()?))).collect()
    }

    /// Fails with a list of the current faults, if there are any.
    pub fn check(&self) -> Result<(), AgentError> {
        let faults = self.current();
        if faults.is_empty() { Ok(()) } else { Err(AgentError::Faults(faults)) }
    }
}
