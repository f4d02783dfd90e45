//! Audits the changes of *registry users*: the accounts for the server's ZooKeeper-protocol port. Tools write
//! these accounts directly to the ZooKeeper tree, so no broker gets a request that it could audit. Instead,
//! each broker watches the nodes.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::registry::policy_path;
use loggos_trust::RegistryUser;

use super::Security;
use super::audit::AuditedChange;

impl Security {
    /// Decrypts, with the cluster's secret, the stored account of a user of the ZooKeeper-protocol port.
    pub(super) fn registry_user(&self, name: &str, data: &[u8]) -> Option<RegistryUser> {
        RegistryUser::open(data, self.trust.credentials()?.secret(), &policy_path::registry_user(name)?)
    }

    /// Writes an audit entry whenever an account for the ZooKeeper-protocol port is created, replaced or
    /// deleted. `known` has the accounts' encrypted nodes at the start, by name.
    pub(super) async fn audit_registry_users(&self, mut known: BTreeMap<String, Vec<u8>>) {
        let mut changes = self.store.changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let before = std::mem::replace(&mut known, self.store.state().registry_users.clone());
            let names: BTreeSet<_> = before.keys().chain(known.keys()).collect();
            for name in names.into_iter().filter(|name| before.get(*name) != known.get(*name)) {
                let [before, after] = [&before, &known]
                    .map(|nodes| Some(describe(&self.registry_user(name, nodes.get(name)?)?)));
                let verb = match (&before, &after) {
                    (None, None) => continue,
                    (None, Some(_)) => "create",
                    (Some(_), Some(_)) => "replace",
                    (Some(_), None) => "delete",
                };
                let subject = format!("registry user {name}");
                self.audit.observed(format!("{verb} {subject}"), AuditedChange::new(&subject, before, after));
            }
        }
    }
}

fn describe(user: &RegistryUser) -> String {
    let login = if user.password_hash.is_some() { "password" } else { "certificate" };
    format!("logs in by {login}, writes [{}], reads [{}]", user.write.join(", "), user.read.join(", "))
}
