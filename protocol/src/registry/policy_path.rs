//! The paths of the cluster's security policy, and of the users of the coordinator's port.

use crate::ids::BrokerId;

/// The last policy that an operator has set.
pub const POLICY: &str = "/cluster/security";
/// A virtual node of Loggos' coordinator: the policy in force on the responding server.
pub const POLICY_IN_FORCE: &str = "/zookeeper/loggos/policy";
/// The parent of the registry users.
pub const REGISTRY_USERS: &str = "/cluster/security/registry-users";
/// By name: when a deleted or replaced registry user got an unmarked certificate, in seconds since 1970.
pub const FORMER_REGISTRY_USERS: &str = "/cluster/security/former-registry-users";
/// By their SHA-256: the users' certificates that are known, in DER.
pub const CERTIFICATES: &str = "/cluster/security/certificates";

/// Where a broker publishes the key for which it is sent a replaced secret.
pub fn broker_key(id: BrokerId) -> String {
    format!("{}/key", broker_epoch(id))
}

/// Where a broker reports the epoch of its policy.
pub fn broker_epoch(id: BrokerId) -> String {
    format!("{POLICY}/brokers/{id}")
}

/// A registry user's node; `None` for a name that can't be a node's or a digest's.
pub fn registry_user(name: &str) -> Option<String> {
    let is_valid = !matches!(name, "" | "." | "..") && !name.contains(['/', ':']);
    is_valid.then(|| format!("{REGISTRY_USERS}/{name}"))
}

/// Whether `path` is `root` or below it.
pub fn is_within(path: &str, root: &str) -> bool {
    root == "/" || path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
