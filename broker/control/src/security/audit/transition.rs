//! Collects the values before and after a change of ACLs, quotas or credentials, for the audit log. A
//! credential appears only as a description.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_protocol::acl::{Acl, AclEntry, ResourcePattern};
use loggos_protocol::quota::{ClientEntity, QuotaType};
use parking_lot::Mutex;

use super::event::AuditedChange;
use loggos_config::Configs;

/// The values that one request has changed so far. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct AuditedChanges(Arc<Mutex<Vec<AuditedChange>>>);

impl AuditedChanges {
    pub fn take(&self) -> Vec<AuditedChange> {
        std::mem::take(&mut self.0.lock())
    }

    /// Notes the ACLs that a pattern has lost or gained.
    pub fn acls(&self, pattern: &ResourcePattern, before: &BTreeSet<AclEntry>, after: &BTreeSet<AclEntry>) {
        self.0.lock().extend(before.symmetric_difference(after).map(|entry| {
            let acl = Acl { pattern: pattern.clone(), entry: entry.clone() };
            let [before, after] =
                [before, after].map(|entries| entries.contains(entry).then(|| acl.to_string()));
            AuditedChange::new(&format!("ACL on {pattern}"), before, after)
        }));
    }

    /// Notes each quota or SCRAM credential of `entity` (a user, client id or IP address) that differs
    /// between `before` and `after`.
    pub fn configs(&self, entity: &ClientEntity, before: &Configs, after: &Configs) {
        let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        self.0.lock().extend(keys.into_iter().filter(|key| before.get(*key) != after.get(*key)).map(|key| {
            let is_quota = QuotaType::from_key(key).is_some();
            let describe = |value: &String| if is_quota { value.clone() } else { describe_credential(value) };
            let [before, after] = [before, after].map(|configs| configs.get(key).map(describe));
            AuditedChange::new(&format!("{key} of {entity}"), before, after)
        }));
    }
}

/// Describes a credential by the checksum of its salt, which distinguishes a new credential from the old
/// credential but reveals nothing about the password.
fn describe_credential(stored: &str) -> String {
    let field = |name| stored.split(',').find_map(|field| field.strip_prefix(name)).unwrap_or_default();
    format!(
        "credential {:08x} with {} iterations",
        crc32fast::hash(field("salt=").as_bytes()),
        field("iterations=")
    )
}
