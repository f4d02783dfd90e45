//! Passes changes of the membership, and of the tree's node with the security policy, on to the secret
//! exchange: the task that shares the cluster secret and the policy among the servers.

use std::sync::Arc;

use loggos_protocol::ids::Zxid;
use loggos_protocol::registry::policy_path::POLICY;

use super::replica::TreeReplica;
use crate::paxos::membership::EnsembleConfig;
use crate::peer::exchange::{SecretExchange, ServerList};

/// Remembers the membership and the mzxid of the security policy's node that were last passed to the task
/// that shares the cluster secret, so that only changes are passed on.
pub(crate) struct PolicyFeed {
    exchange: Arc<SecretExchange>,
    config: Arc<EnsembleConfig>,
    modified: Option<Zxid>,
}

impl PolicyFeed {
    pub fn new(exchange: Arc<SecretExchange>, replica: &TreeReplica) -> Self {
        let mut feed = Self { exchange, config: Arc::default(), modified: None };
        feed.tick(replica, false);
        feed
    }

    /// `is_in_sync` says whether this server has caught up with a leader.
    pub fn tick(&mut self, replica: &TreeReplica, is_in_sync: bool) {
        // Pass on a membership of one server only once this server leads. Until it has replayed its log, the
        // first server of an ensemble that has grown still seems to be the only member.
        let is_known = replica.config().members.len() > 1 || replica.view.leading;
        if is_known && !Arc::ptr_eq(&self.config, replica.config()) {
            self.config = Arc::clone(replica.config());
            let members = || self.config.members.iter();
            self.exchange.set_list(ServerList {
                addresses: members().map(|member| member.peer.clone()).collect(),
                own: members().position(|member| member.id == replica.identity.server),
                is_membership: true,
            });
        }

        let modified = replica.tree.stat(POLICY).map(|stat| stat.mzxid);
        if self.modified != modified {
            self.modified = modified;
            self.exchange.set_record(replica.tree.data(POLICY).unwrap_or_default());
        }

        self.exchange.set_in_sync(is_in_sync);
    }
}
