//! Reads the brokers' registrations into the metadata view, together with each broker's offline replicas and
//! its report of unreachable peers. Those two are valid only for the broker's current registration.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError, StoredBroker};

use super::changes::{ViewChanges, ViewPart};
use super::{BrokerStates, BrokerView, ClusterView, links, offline};

/// The ids of the live brokers.
pub(super) async fn list(registry: &Registry) -> Result<BTreeSet<BrokerId>, RegistryError> {
    let names = registry.session().children(path::BROKER_IDS).await?;
    Ok(names.iter().filter_map(|name| name.parse().ok()).map(BrokerId::new).collect())
}

/// Rereads into `view` the registrations, offline replicas and reports of unreachable peers that `changes`
/// names. The other brokers stay as they are.
pub(super) async fn read(
    registry: &Registry,
    view: &mut ClusterView,
    changes: &ViewChanges,
) -> Result<(), RegistryError> {
    let changed = &changes.brokers;
    if !changed.is_empty() {
        let ids = Vec::from_iter(changed.iter().copied());
        let live = registry.brokers_among(&ids).await?;
        view.brokers.retain(|id, _| !changed.contains(id));
        view.brokers.extend(live.into_iter().map(|(id, stored)| (id, broker_view(stored))));
    }

    // When a broker's registration has changed, also reread its offline replicas and its report of
    // unreachable peers, since both are valid for only one broker epoch. Reread the brokers' states too,
    // because a restart resets a state such as `Drained`.
    let reporters = changed | &changes.link_reports;
    let epochs: BTreeMap<_, _> =
        reporters.iter().filter_map(|id| Some((*id, view.brokers.get(id)?.epoch))).collect();
    let live = changed.iter().copied().filter(|id| view.brokers.contains_key(id)).collect();
    let are_states_due = !changed.is_empty() || changes.parts.contains(&ViewPart::BrokerStates);
    let states =
        async { if are_states_due { BrokerStates::read(registry).await.map(Some) } else { Ok(None) } };
    let (offline, reports, states) =
        tokio::try_join!(offline::read(registry, live), links::read_reports(registry, epochs), states)?;

    view.offline.retain(|id, _| !changed.contains(id));
    view.offline.extend(offline);
    view.links.reports.retain(|id, _| !reporters.contains(id));
    view.links.reports.extend(reports);
    if let Some(states) = states {
        view.broker_states = states;
    }
    Ok(())
}

fn broker_view(stored: StoredBroker) -> BrokerView {
    let record = stored.record;
    BrokerView {
        features: record.features().map(str::to_owned).collect(),
        replication: record.replication_address(),
        endpoints: record.listeners(),
        host: record.host,
        port: record.port,
        rack: record.rack,
        incarnations: record.lives,
        epoch: stored.epoch,
        continues: record.continues,
        incarnation_count: stored.lives,
    }
}
