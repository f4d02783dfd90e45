//! Protects a secured cluster's nodes in an external ZooKeeper, as Kafka's `zookeeper.set.acl` does. Loggos'
//! coordinator needs none of this: it confines each user to its subtrees.

use futures::future::try_join_all;
use loggos_boxed::boxed;
use loggos_protocol::registry::policy_path::{POLICY, is_within};
use loggos_trust::Mode;

use super::{Session, call, zk};
use crate::RegistryError;

/// The cluster's subtrees where it has no chroot.
const ROOTS: [&str; 15] = [
    "/admin",
    "/brokers",
    "/cluster",
    "/config",
    "/consumers",
    "/controller",
    "/controller_epoch",
    "/isr_change_notification",
    "/kafka-acl",
    "/kafka-acl-changes",
    "/kafka-acl-extended",
    "/kafka-acl-extended-changes",
    "/latest_producer_id_block",
    "/tier",
    "/transactions",
];
/// The subtrees that others may not even read.
const PRIVATE: [&str; 5] =
    ["/config/users", "/config/brokers", "/delegation_token", "/cluster/client_reports", POLICY];
/// The number of nodes whose ACL is being replaced at a time.
const STEP: usize = 100;

static LOCKED: [zk::Acl; 2] = [
    zk::Acl::new_const(zk::Permission::ALL, "auth", ""),
    zk::Acl::new_const(zk::Permission::READ, "world", "anyone"),
];

impl Session {
    /// The ACL of a new node.
    pub(super) fn acls(&self, path: &str) -> zk::Acls<'static> {
        match self.locks_nodes() {
            false => zk::Acls::anyone_all(),
            true if PRIVATE.iter().any(|root| is_within(path, root)) => zk::Acls::creator_all(),
            true => zk::Acls::new(&LOCKED),
        }
    }

    fn locks_nodes(&self) -> bool {
        self.security().external.as_ref().is_some_and(|trust| trust.mode() == Mode::Required)
    }

    /// Whether the ensemble is an external ZooKeeper, as `--coordinator-config` says.
    pub fn is_external(&self) -> bool {
        self.security().external.is_some()
    }

    /// Gives all of the cluster's nodes the ACL of the current mode. It can be repeated after any failure.
    ///
    /// # Errors
    /// As `get`.
    #[boxed]
    pub async fn update_acls(&self) -> Result<(), RegistryError> {
        let roots = if self.shared.dialer.servers.chroot().is_some() { &["/"] } else { &ROOTS[..] };
        let mut paths: Vec<String> = roots.iter().map(|root| (*root).to_owned()).collect();
        while !paths.is_empty() {
            let step = paths.split_off(paths.len().saturating_sub(STEP));
            let children = try_join_all(step.iter().map(|path| self.update_acl(path))).await?;
            paths.extend(children.into_iter().flatten());
        }
        Ok(())
    }

    /// Returns the paths of the node's children.
    async fn update_acl(&self, path: &str) -> Result<Vec<String>, RegistryError> {
        let client = self.client();
        let acls = self.acls(path);
        match call(|| client.set_acl(path, &acls, None)).await {
            Ok(_) | Err(RegistryError::Absent) => {}
            Err(error) => return Err(error),
        }

        let names = self.children(path).await?;
        Ok(names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))).collect())
    }
}
