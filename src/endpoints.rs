//! A broker's listeners, and the Kafka configs that are command-line options here.

use loggos_broker::BrokerOptions;
use loggos_broker::listeners::ListenerSpec;
pub use loggos_broker::listeners::address::{dialable, shown};
pub use loggos_trust::listen_address::parse as listen;

use crate::error::StartError;

/// Kafka configs that are options here, each with its replacement.
const OPTIONS: &[(&str, &str)] = &[
    ("advertised.host.name", "--advertise HOST:PORT"),
    ("advertised.port", "--advertise HOST:PORT"),
    ("broker.id", "--broker-id"),
    ("broker.rack", "--rack"),
    ("controller.listener.names", "nothing: there is no such listener"),
    ("controller.quorum.bootstrap.servers", "--servers HOST:2888,…"),
    ("controller.quorum.voters", "--servers HOST:2888,…"),
    ("host.name", "--listen ADDR:PORT"),
    ("log.dir", "--data-dir, or --log-dirs for several disks"),
    ("log.dirs", "--data-dir, or --log-dirs for several disks"),
    ("metadata.log.dir", "--data-dir"),
    ("node.id", "--broker-id"),
    ("port", "--listen ADDR:PORT"),
    ("process.roles", "nothing: `loggos serve` is both, --coordinator makes it a broker alone"),
    ("zookeeper.connect", "--coordinator HOST:PORT,…[/chroot]"),
    ("zookeeper.connection.timeout.ms", "--session-timeout-ms"),
    ("zookeeper.session.timeout.ms", "--session-timeout-ms"),
];

/// The broker's listeners, from `--listen` and `--advertise` or from Kafka's configs.
pub fn listeners(options: &BrokerOptions) -> Result<Vec<ListenerSpec>, StartError> {
    for &(name, option) in OPTIONS {
        if let Some(value) = options.configs.get(name) {
            return Err(StartError::ConfigIsOption { name, value: value.clone(), option });
        }
    }
    Ok(options.listeners()?)
}

/// Whether an address to listen on names no host.
pub fn has_no_host(text: &str) -> bool {
    matches!(loggos_protocol::address::split(text.trim()), Some(("" | "*", _)))
}

/// The hosts that are advertised to clients.
pub fn advertised_hosts(listeners: &[ListenerSpec]) -> impl Iterator<Item = String> {
    listeners.iter().filter_map(|listener| Some(listener.advertise.clone()?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_that_is_an_option_here_is_rejected_with_that_option() {
        let configs = [("broker.id".to_owned(), "3".to_owned())].into();
        assert!(
            listeners(&BrokerOptions { configs, ..Default::default() })
                .unwrap_err()
                .to_string()
                .contains("--broker-id")
        );
    }
}
