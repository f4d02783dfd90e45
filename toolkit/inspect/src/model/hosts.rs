//! Names brokers and coordination servers together with their machines, since an operator logs in to a host.

use std::collections::BTreeMap;

use loggos_protocol::ids::BrokerId;

use super::broker::BrokerSummary;
use super::host_name::on_host;
use super::humanize::some_of;
use super::quorum::Quorum;

#[derive(Clone, Debug, Default)]
pub struct Hosts {
    brokers: BTreeMap<BrokerId, String>,
    servers: BTreeMap<i32, String>,
}

impl Hosts {
    pub fn new(brokers: &[BrokerSummary], quorum: Option<&Quorum>) -> Self {
        let servers = quorum.into_iter().flat_map(Quorum::servers);
        Self {
            brokers: brokers.iter().filter_map(|one| Some((one.broker, one.host.clone()?))).collect(),
            servers: servers.filter_map(|one| Some((one.server, one.host.clone()?))).collect(),
        }
    }

    /// `1003 on cedar`.
    pub fn broker(&self, id: BrokerId) -> String {
        on_host(id, self.brokers.get(&id).map(String::as_str))
    }

    /// `1002 on birch, 1003 on cedar`.
    pub fn brokers(&self, ids: &[BrokerId]) -> String {
        some_of(&Vec::from_iter(ids.iter().map(|id| self.broker(*id))))
    }

    /// `3 on cedar`.
    pub fn server(&self, id: i32) -> String {
        on_host(id, self.servers.get(&id).map(String::as_str))
    }
}
