//! Probes the network links to the other brokers for as long as this broker serves clients.

use loggos_control::links::LinkWatcher;
use tokio::sync::watch;

use crate::api::BrokerContext;

/// Returns the task that keeps testing the network connections to the other brokers, until `stopping`
/// changes.
pub(crate) fn task(
    context: &BrokerContext,
    mut stopping: watch::Receiver<bool>,
) -> impl Future<Output = ()> + use<> {
    let watcher = LinkWatcher {
        me: context.me,
        epochs: context.table.epochs(),
        registry: context.registry.clone(),
        metadata: context.metadata.clone(),
        dialer: context.dialer.clone(),
    };

    async move {
        tokio::select! {
            () = watcher.run() => {}
            _ = stopping.changed() => {}
        }
    }
}
