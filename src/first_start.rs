//! The two defaults that a new broker among several machines chooses: to listen on the network, and to
//! advertise its name.
//!
//! The first start records each choice as an empty file in the data directory, and later starts follow those
//! files. So no upgrade, and no changed DNS record or certificate, opens a port or changes that choice.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::SystemTime;

use loggos_broker::BrokerOptions;
use loggos_broker::config::scope::Scope;
use loggos_broker::listeners::{ListenerSpec, SecurityProtocol};
use loggos_protocol::address::{host_and_port, is_loopback};
use loggos_runtime::{data_dir, host_address};
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::keystore::KeyStore;
use loggos_trust::verifier::ServerCertificate;

use crate::config::ServeOptions;
use crate::error::StartError;

/// The file with which a broker with `--coordinator` listens on every interface by default.
const LISTENS_ON_NETWORK: &str = "listens-on-network";
/// The file with which a broker advertises its name by default, in place of its IP address.
const ADVERTISES_NAME: &str = "advertises-name";

/// Opens the default listener of a broker whose coordinator is on another machine.
pub fn choose_listener(options: &ServeOptions, broker: &mut BrokerOptions) -> Result<(), StartError> {
    let is_given = options.common.origins.is_listen_given
        || options.listen != BrokerOptions::default().listen
        || crate::settings::resolved(&options.set)?.contains_key("listeners");
    let is_default = !options.coordinator.is_empty() && !is_given;
    let choose = || is_default && host_address::has_remote_server(&options.coordinator);

    if record_or_recall(&options.common.data_dir, LISTENS_ON_NETWORK, choose)? && is_default {
        broker.listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
        tracing::info!(
            "the coordinator is on another machine, so this broker listens on the network, at port {}; \
             --listen chooses another address",
            broker.listen.port()
        );
    }
    Ok(())
}

/// Has a broker that would advertise its IP address advertise its name, if its certificate covers only that.
pub fn choose_host(data_dir: &Path, broker: &mut BrokerOptions) -> Result<(), StartError> {
    let name = match &broker.local_coordinator {
        _ if broker.host.is_some() => return Ok(()),
        // A lone server gives each client the address that the client has connected to.
        Some(_) if !broker.has_peer_servers() => return Ok(()),
        Some(server) => host_and_port(&server.name).unwrap_or_default().0.to_owned(),
        None => host_address::host_name(),
    };
    if name.is_empty() || is_loopback(&name) {
        return Ok(());
    }

    let listeners = broker.listeners()?;
    if record_or_recall(data_dir, ADVERTISES_NAME, || needs_name(broker, &listeners, &name))? {
        tracing::info!(name, "this broker advertises its name, since its certificate lacked its IP address");
        broker.host = Some(name);
    }
    Ok(())
}

/// Whether all certificates of the listeners without an address of their own cover `name`, and some lack the
/// machine's address.
fn needs_name(broker: &BrokerOptions, listeners: &[ListenerSpec], name: &str) -> bool {
    let unnamed = listeners.iter().filter(|one| one.advertise.is_none() && one.listen.ip().is_unspecified());
    let certificates = Vec::from_iter(unnamed.filter_map(|listener| certificate(broker, listener)));
    if certificates.is_empty() || !certificates.iter().all(|certificate| certificate.covers(name)) {
        return false;
    }

    let Some(address) = host_address::address(&broker.coordinator) else { return true };
    !certificates.iter().all(|certificate| certificate.covers(&address.to_string()))
}

/// The certificate in a listener's keystore. The broker's start reports a keystore that is unusable.
fn certificate(broker: &BrokerOptions, listener: &ListenerSpec) -> Option<ServerCertificate> {
    if !listener.protocol.is_none_or(SecurityProtocol::has_tls) {
        return None;
    }

    let scope = Scope::new(&broker.configs, &listener.name);
    let keystore = KeyStore::from_config(&|key| scope.store_setting(key).map(str::to_owned)).ok()??;
    let pair = keystore.load(SystemTime::now()).ok()?;
    pair.certified.cert.first().cloned().map(ServerCertificate)
}

/// The choice that `file` records. Until a broker has run in the directory, each start makes it anew, so that
/// a start with a wrong option decides nothing.
fn record_or_recall(dir: &Path, file: &str, choose: impl FnOnce() -> bool) -> Result<bool, StartError> {
    let path = dir.join(file);
    let has_run = dir.join(data_dir::ADDRESSES_FILE).exists() || data_dir::broker_id(dir).is_some();
    if has_run {
        return Ok(path.exists());
    }

    let choice = choose();
    let recorded = if choice {
        FsDisk.replace(&path, b"")
    } else if path.exists() {
        std::fs::remove_file(&path).and_then(|()| FsDisk.sync_dir(dir))
    } else {
        Ok(())
    };
    recorded.map_err(|source| StartError::Write { path, source })?;
    Ok(choice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_in_which_no_broker_has_run_chooses() {
        let [new, old] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let choose = |dir: &tempfile::TempDir, choice| {
            record_or_recall(dir.path(), LISTENS_ON_NETWORK, || choice).unwrap()
        };
        let run = |dir: &tempfile::TempDir| {
            std::fs::write(dir.path().join(data_dir::ADDRESSES_FILE), "{}").unwrap()
        };

        assert_eq!([true, false, true].map(|choice| choose(&new, choice)), [true, false, true]);
        run(&new);
        assert!(choose(&new, false), "the first start has decided");

        assert!(choose(&old, true) && !choose(&old, false));
        run(&old);
        assert!(!choose(&old, true), "a directory without the file stays as it was");
    }
}
