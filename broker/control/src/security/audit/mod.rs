//! The audit log: administrative changes, denials and failed logins, as JSON in the log target `audit` and in
//! a topic. Recording never waits: an entry that finds the topic's queue full is only logged, and counted.

mod chain;
mod event;
pub mod topic;
mod transition;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::BrokerId;
pub use loggos_protocol::internal::AUDIT_TOPIC as TOPIC;
use loggos_registry::clock;
use loggos_trust::{Mode, Notice, Trust};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::authorizer::{AclAction, Authorizer};
use super::identity::{ClientIdentity, Principal};
use crate::client_text::{one_line, printable};
use chain::AuditChainPosition;
pub use chain::{AuditChain, AuditChainVerifier, ChainError};
use event::ITEM_LENGTH_MAX;
pub use event::{AuditEvent, AuditedChange, EventKind};
use loggos_config::AuditLevel;
pub use transition::AuditedChanges;

loggos_metrics::declare! {
    AUDIT_DROPPED_TOTAL: Counter(Count) = "loggos_audit_dropped_total",
        "Audit events that the audit topic will not get";
}

/// What [`protects`] enforces.
pub const TOPIC_RULE: &str =
    "only servers write or delete the audit topic, and anything else also needs alter on the cluster";

/// Repeats of an event within this time become one entry.
const MERGE_INTERVAL: Duration = Duration::from_secs(60);
/// The most distinct events of one kind that are recorded per [`MERGE_INTERVAL`]. Changes have no limit.
const DISTINCT_MAX: usize = 1000;
/// How long a shutdown waits for the queued entries to reach the audit topic.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);
/// The most bytes of entries that wait to be written to the audit topic.
const QUEUE_BYTES: usize = 8 << 20;
/// The most actions, reasons and errors in one entry. A larger change is split into several entries.
const ITEMS_MAX: usize = 25;
/// The most changed values in one entry. With [`ITEM_LENGTH_MAX`], the limits keep an entry below the audit
/// topic's largest batch.
const CHANGES_MAX: usize = 8;
/// The listener name in entries about the coordinator's port.
const COORDINATOR: &str = "COORDINATOR";

/// Whether the action is denied because it is on the audit topic, whatever that topic's ACLs say.
pub fn protects(authorizer: &Authorizer, action: AclAction<'_>, resource: Resource<'_>) -> bool {
    if resource != Resource::topic(TOPIC) {
        return false;
    }

    match action.operation {
        Operation::Read | Operation::Describe | Operation::DescribeConfigs | Operation::AlterConfigs => {
            let alter = AclAction { operation: Operation::Alter, ..action };
            !authorizer.decide(alter, Resource::CLUSTER).is_allowed()
        }
        _ => true,
    }
}

/// Which events the audit log records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AuditScope {
    Off,
    IfRequired,
    On,
    All,
}

impl AuditScope {
    /// Derives the level from the config `loggos.audit`.
    pub(super) fn new(config: AuditLevel, has_authorizer: bool) -> Self {
        match config {
            AuditLevel::Off => Self::Off,
            AuditLevel::All => Self::All,
            AuditLevel::Auto if !has_authorizer => Self::IfRequired,
            AuditLevel::Auto | AuditLevel::On => Self::On,
        }
    }
}

/// The entries that wait to be written to the audit topic.
#[derive(Default)]
struct Queue {
    entries: VecDeque<String>,
    bytes: usize,
}

/// The events of the current merge interval, each with how often it has repeated since its entry was written.
type Repeats = BTreeMap<EventKind, BTreeMap<AuditEvent, u64>>;

/// One broker's audit log, which writes each entry to the log and queues it for the audit topic.
pub struct AuditLog {
    level: AuditScope,
    trust: Trust,
    next: Mutex<AuditChainPosition>,
    /// The repeated events. The lock is held while an event is recorded, so that no event follows the switch
    /// to mode `open`.
    repeats: Mutex<Repeats>,
    queue: watch::Sender<Queue>,
}

impl AuditLog {
    pub(super) fn new(me: BrokerId, level: AuditScope, trust: Trust) -> Self {
        if trust.options().is_unused {
            // The security policy that a new server starts with is not a change, so discard its notices.
            trust.take_notices();
        }

        let next = Mutex::new(AuditChainPosition::first(me.raw(), clock::now().raw()));
        Self { level, trust, next, repeats: Mutex::default(), queue: watch::Sender::default() }
    }

    pub fn records(&self, kind: EventKind) -> bool {
        match self.level {
            AuditScope::All => true,
            _ if kind == EventKind::Allowed => false,
            AuditScope::On => true,
            AuditScope::IfRequired => self.trust.mode() == Mode::Required,
            AuditScope::Off => false,
        }
    }

    pub fn login_failed(&self, peer: SocketAddr, listener: &str, mechanism: &str, user: Option<&str>) {
        self.record(failed_login(peer, listener, mechanism, user));
    }

    /// Records a command that came through the HTTP port.
    pub fn http_command(
        &self,
        identity: &ClientIdentity,
        peer: SocketAddr,
        command: &str,
        error: Option<String>,
    ) {
        let api = "HTTP".to_owned();
        let actions = vec![command.to_owned()];
        let errors = Vec::from_iter(error);
        self.record(AuditEvent {
            api,
            actions,
            errors,
            ..AuditEvent::new(EventKind::Change, identity, peer)
        });
    }

    /// Records a change that didn't come through this broker.
    pub(super) fn observed(&self, action: String, change: AuditedChange) {
        self.record(AuditEvent::observed(action, change));
    }

    pub fn record(&self, event: AuditEvent) {
        if self.records(event.event) {
            let mut repeats = self.repeats.lock();
            // A waiting notice, such as the switch to mode `required`, happened before this event.
            self.record_notices(&mut repeats);
            self.record_locked(&mut repeats, event);
        }
    }

    fn record_locked(&self, repeats: &mut Repeats, event: AuditEvent) {
        match event.event {
            kind if !self.records(kind) => {}
            EventKind::Change => self.record_change(event),
            kind => {
                let seen = repeats.entry(kind).or_default();
                if let Some(count) = seen.get_mut(&event) {
                    *count += 1;
                } else if seen.len() < DISTINCT_MAX {
                    self.append(&event, 1);
                    seen.insert(event, 0);
                } else {
                    count_dropped("too_many_events");
                }
            }
        }
    }

    fn record_notices(&self, repeats: &mut Repeats) {
        for notice in self.trust.take_notices() {
            match notice {
                Notice::LoginFailed { peer, mechanism, user } => {
                    self.record_locked(repeats, failed_login(peer, COORDINATOR, mechanism, user.as_deref()));
                }
                Notice::PolicyChanged { modes, secrets } => self.record_policy(repeats, modes, secrets),
            }
        }
    }

    fn record_policy(&self, repeats: &mut Repeats, modes: [Mode; 2], [old, new]: [String; 2]) {
        if self.level == AuditScope::Off
            || (self.level == AuditScope::IfRequired && !modes.contains(&Mode::Required))
        {
            return;
        }

        if old != new {
            let change = AuditedChange::new("cluster secret", Some(old), Some(new));
            self.record_change(AuditEvent::observed("rotate the cluster secret".to_owned(), change));
        }

        let [before, after] = modes;
        if before != after {
            // The repeats happened in the old mode, so their entries come before the switch.
            self.append_repeats(repeats);
            let change =
                AuditedChange::new("security mode", Some(before.to_string()), Some(after.to_string()));
            self.record_change(AuditEvent::observed(format!("change the security mode to {after}"), change));
        }
    }

    fn record_change(&self, mut event: AuditEvent) {
        let mut lists = [&mut event.actions, &mut event.reasons, &mut event.errors]
            .map(|list| std::mem::take(list).into_iter());
        let mut changes = std::mem::take(&mut event.changes).into_iter();

        while changes.len() > 0 || lists.iter().any(|list| !list.as_slice().is_empty()) {
            event.changes = changes.by_ref().take(CHANGES_MAX).collect();
            [event.actions, event.reasons, event.errors] = lists
                .each_mut()
                .map(|list| list.take(ITEMS_MAX).map(|item| one_line(&item, ITEM_LENGTH_MAX)).collect());
            self.append(&event, 1);
        }
    }

    fn append(&self, event: &AuditEvent, count: u64) {
        // Hold the lock to the end, so that the log and the queue get the entries in the chain's order.
        let mut next = self.next.lock();
        let entry = next.append(clock::now().raw(), event, count);
        tracing::info!(target: "audit", reserved = tracing::field::Empty, "audit {entry}");

        self.queue.send_modify(|queue| {
            if queue.bytes + entry.len() > QUEUE_BYTES {
                count_dropped("queue_full");
                return;
            }
            queue.bytes += entry.len();
            queue.entries.push_back(entry);
        });
    }

    /// The background task: records the server's security notices, and the repeated events at the end of each
    /// interval.
    pub(super) async fn run(&self) {
        let mut next_merge = Instant::now() + MERGE_INTERVAL;
        loop {
            if tokio::time::timeout_at(next_merge, self.trust.noticed()).await.is_ok() {
                self.record_notices(&mut self.repeats.lock());
            }
            if Instant::now() >= next_merge {
                self.append_pending();
                next_merge = Instant::now() + MERGE_INTERVAL;
            }
        }
    }

    /// Before a shutdown: writes the pending repeats, and gives the topic a moment to take everything.
    #[boxed]
    pub async fn flush(&self) {
        self.append_pending();

        let mut queue = self.queue.subscribe();
        if tokio::time::timeout(FLUSH_DEADLINE, queue.wait_for(|queue| queue.entries.is_empty()))
            .await
            .is_err()
        {
            tracing::warn!(topic = TOPIC, "the last audit entries are only in this log");
        }
    }

    fn append_pending(&self) {
        let mut repeats = self.repeats.lock();
        self.record_notices(&mut repeats);
        self.append_repeats(&mut repeats);
    }

    fn append_repeats(&self, repeats: &mut Repeats) {
        for seen in repeats.values_mut() {
            seen.retain(|_, count| *count > 0);
            for (event, count) in seen {
                self.append(event, std::mem::take(count));
            }
        }
    }
}

fn failed_login(peer: SocketAddr, listener: &str, mechanism: &str, user: Option<&str>) -> AuditEvent {
    let principal = user.map_or(Principal::Unauthenticated, Principal::user);
    let identity = ClientIdentity { principal, listener: listener.into(), ..ClientIdentity::default() };
    AuditEvent { mechanism: printable(mechanism), ..AuditEvent::new(EventKind::LoginFailed, &identity, peer) }
}

fn count_dropped(reason: &'static str) {
    AUDIT_DROPPED_TOTAL.with([("reason", reason)]).increment(1);
}
