//! The audit log: administrative changes, denials and failed logins, as JSON. Each entry goes to the server's
//! log (target `audit`), and through a queue to the audit topic. Recording never waits: if that queue is
//! full, the entry goes only to the server's log, and is counted as dropped.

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

/// The access rule for the audit topic that [`protects`] enforces, in words for denial messages.
pub const TOPIC_RULE: &str =
    "only servers write or delete the audit topic, and anything else also needs alter on the cluster";

/// An audit event's first occurrence is written at once. Its repeats within this time are merged into one
/// entry with a count.
const MERGE_INTERVAL: Duration = Duration::from_secs(60);
/// The most distinct denials, allowed actions or failed logins (each) that are audited per
/// [`MERGE_INTERVAL`]. Administrative changes have no limit.
const DISTINCT_MAX: usize = 1000;
/// How long a shutdown waits for the queued entries to reach the audit topic.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);
/// The most bytes of entries that wait to be written to the audit topic.
const QUEUE_BYTES: usize = 8 << 20;
/// The most actions, reasons and errors in one entry. A larger change is split into several entries.
const ITEMS_MAX: usize = 25;
/// The most changed values in one audit entry. This limit, `ITEMS_MAX` and [`ITEM_LENGTH_MAX`] together keep
/// an entry below the audit topic's `max.message.bytes`.
const CHANGES_MAX: usize = 8;
/// The listener name in audit entries about failed logins on the server's ZooKeeper-protocol port.
const COORDINATOR: &str = "COORDINATOR";

/// Whether the audit topic's built-in protection denies this action, whatever the topic's ACLs say. Reading
/// or describing the topic, and altering its configs, need Alter on the cluster. All other operations on it
/// are denied.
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
    /// Derives which events are audited from the config `loggos.audit`. With `auto` and no configured
    /// authorizer, events are audited only while the cluster requires security.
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

/// The audit events that were written recently, each with how often it has repeated since. The repeats are
/// written as one entry every `MERGE_INTERVAL`.
type Repeats = BTreeMap<EventKind, BTreeMap<AuditEvent, u64>>;

/// One broker's audit log, which writes each entry to the log and queues it for the audit topic.
pub struct AuditLog {
    level: AuditScope,
    trust: Trust,
    next: Mutex<AuditChainPosition>,
    /// The counts of repeated events that have yet to be written. This lock is also held while any event is
    /// recorded, which orders events with changes of the security mode. So no event is written after the
    /// entry that says that security is no longer required.
    repeats: Mutex<Repeats>,
    queue: watch::Sender<Queue>,
}

impl AuditLog {
    pub(super) fn new(me: BrokerId, level: AuditScope, trust: Trust) -> Self {
        if trust.options().is_unused {
            // On a new server, discard the notifications that `trust` has queued about its security mode and
            // secret. Setting them up for the first time is not a change to audit.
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

    /// Records a change that this broker has only seen in the registry, without handling a request for it.
    pub(super) fn observed(&self, action: String, change: AuditedChange) {
        self.record(AuditEvent::observed(action, change));
    }

    pub fn record(&self, event: AuditEvent) {
        if self.records(event.event) {
            let mut repeats = self.repeats.lock();
            // First audit what `trust` has queued, such as a switch of the security mode to `required`. That
            // happened before this event, so its entry must come first.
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
            // Write the pending counts of repeated events first. Those events happened under the old security
            // mode, so their entries belong before the entry for the switch.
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
        // Hold this lock until the function ends, so that the server's log and the audit topic's queue get
        // the entries in the order of their hash chain.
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

    /// The background task. Audits what `trust` reports: changes of the security mode or the cluster's
    /// secret, and failed logins on the ZooKeeper-protocol port. Every `MERGE_INTERVAL`, also writes the
    /// counts of repeated events.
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

    /// Before a shutdown: writes the pending counts of repeated events, and waits up to `FLUSH_DEADLINE` for
    /// the queued entries to reach the audit topic.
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
