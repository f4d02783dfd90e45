//! The findings about advertised addresses that don't lead clients or other brokers to their broker.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use loggos_protocol::address::{self, is_loopback};
use loggos_protocol::address_facts::{AddressFacts, UncoveredHost};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::printable::shell_word;

use super::finding::{Finding, Part, Severity};
use super::host_name::on_host;
use super::humanize::some_of;
use super::kind::Kind;

/// The addresses of the live brokers.
#[derive(Clone, Debug, Default)]
pub struct Addresses {
    pub brokers: BTreeMap<BrokerId, Advertised>,
    /// The facts of the brokers that respond and report them.
    pub facts: BTreeMap<BrokerId, AddressFacts>,
}

/// The address that a broker advertises to this client, and what the client has found there.
#[derive(Clone, Debug, Default)]
pub struct Advertised {
    pub address: String,
    /// Another broker of the cluster that responds there.
    pub other_responder: Option<BrokerId>,
    /// The client's error, if it has rejected the certificate there for its names.
    pub name_error: Option<String>,
    /// Whether the broker says that its `--coordinator` is no loopback address.
    pub has_remote_coordinator: bool,
}

impl Addresses {
    /// Each broker's worst problem, and the remarks on certificates that this client has not verified.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (&id, advertised) in &self.brokers {
            let worst = self
                .loopback(id)
                .or_else(|| self.misdirected(id, advertised))
                .or_else(|| self.copied_for_replication(id, advertised))
                .or_else(|| self.rejected_name(id, advertised));
            findings.extend(worst);
        }

        for (&id, facts) in &self.facts {
            findings.extend(facts.uncovered.iter().map(|uncovered| self.uncovered(id, uncovered)));
        }
        findings
    }

    /// `1003 on 10.0.0.3`. The advertised host is in doubt, so this has the machine's address.
    fn name(&self, id: BrokerId) -> String {
        let machine = self.facts.get(&id).and_then(|facts| facts.default_address);
        on_host(id, machine.map(|address| address.to_string()).as_deref())
    }

    /// The address at which other brokers connect to a broker.
    fn replication(&self, id: BrokerId) -> Option<&str> {
        self.facts.values().find_map(|facts| facts.replication.get(&id)).map(String::as_str)
    }

    /// The finding about a loopback address that brokers on other machines are given.
    fn loopback(&self, id: BrokerId) -> Option<Finding> {
        let replication = self.replication(id).filter(|address| is_loopback(address::host(address)))?;
        let others = self.brokers.keys().copied().filter(|other| *other != id);
        let remote = Vec::from_iter(others.filter(|other| self.are_apart(id, *other)));
        if remote.is_empty() {
            return None;
        }

        let message = format!(
            "Broker {} advertises {replication} to brokers on other machines, where that address doesn't lead to \
             it. So broker {} can't replicate the partitions that it leads.",
            self.name(id),
            some_of(&remote)
        );
        let port = address::split(replication)?.1;
        let host = self.facts.get(&id).and_then(|facts| facts.default_address);
        let right =
            host.map_or_else(|| format!("HOST:{port}"), |host| SocketAddr::new(host, port).to_string());
        let remedy = format!(
            "Restart broker {id} with `--listen 0.0.0.0:{port}`, and without loopback in --advertise or \
             advertised.listeners. If its clients need that loopback address, add `--replication-advertise {right}`."
        );

        // The replicas that fall behind are those on the other brokers.
        let finding = Finding::new(Severity::Critical, Kind::Addresses, message, &remedy);
        Some(finding.causing(remote).causing([id]).explaining([Part::Broker(id), Part::Address(id)]))
    }

    /// Whether two brokers are known to run on different machines. In doubt they don't, since brokers on one
    /// machine may well use loopback.
    fn are_apart(&self, one: BrokerId, other: BrokerId) -> bool {
        if let (Some(one), Some(other)) = (self.facts.get(&one), self.facts.get(&other)) {
            return one.machine_addresses != other.machine_addresses;
        }

        // Equal addresses may also be a copied `--advertise` on one machine.
        if self.replication(one) == self.replication(other) {
            return [one, other].iter().any(|id| self.brokers[id].has_remote_coordinator);
        }

        // On one machine, only one broker can listen on a loopback address.
        let takes_address_of = |taker: BrokerId, owner: BrokerId| {
            let Some(owned) = self.replication(owner).and_then(loopback_address) else { return false };
            let mut listening = self.facts.get(&taker).into_iter().flat_map(|facts| &facts.listening);
            listening.any(|listener| accepts(*listener, owned))
        };
        takes_address_of(one, other) || takes_address_of(other, one)
    }

    /// The finding about an address at which this client finds another broker.
    fn misdirected(&self, id: BrokerId, advertised: &Advertised) -> Option<Finding> {
        let address = &advertised.address;
        let Some(responder) = advertised.other_responder else { return self.shared(id, address) };

        let message = format!(
            "Broker {id} advertises {address}, but from this machine that address leads to broker {responder}."
        );
        let is_for_brokers = self.replication(id) == Some(address.as_str());
        // With mapped ports, a loopback address is right on the clients' machine, and nowhere else.
        let finding = if is_loopback(address::host(address)) && !is_for_brokers {
            let remedy = format!(
                "Run this command on the clients' machine. If they run on several, restart broker {id} with an \
                 --advertise that leads to it from each."
            );
            Finding::new(Severity::Warning, Kind::Addresses, message, &remedy)
        } else {
            Finding::new(Severity::Critical, Kind::Addresses, message, &own_address_remedy(id))
        };

        let finding = finding.causing([id]).explaining([Part::Broker(id)]);
        if !is_for_brokers {
            return Some(finding);
        }
        Some(finding.causing(self.brokers.keys().copied()).explaining([Part::Address(id)]))
    }

    /// The finding about an address for other brokers that is also another broker's.
    fn copied_for_replication(&self, id: BrokerId, advertised: &Advertised) -> Option<Finding> {
        let replication = self.replication(id)?;
        let (host, port) = address::split(replication)?;
        let mut listening = self.facts.get(&id).into_iter().flat_map(|facts| &facts.listening);
        let is_on_own_host = address::host(&advertised.address) == host;
        if advertised.address == replication || (is_on_own_host && listening.any(|own| own.port() == port)) {
            return None;
        }

        let (owner, _) = self.brokers.iter().find(|(other, theirs)| {
            **other != id && (theirs.address == replication || self.replication(**other) == Some(replication))
        })?;
        let message =
            format!("Broker {id} advertises {replication} to other brokers, but so does broker {owner}.");
        let remedy = format!(
            "Restart broker {id} with an address that leads to it, in --replication-advertise or for its \
             inter-broker listener."
        );
        let finding = Finding::new(Severity::Critical, Kind::Addresses, message, &remedy);
        Some(finding.causing(self.brokers.keys().copied()).explaining([Part::Address(id)]))
    }

    /// The finding about an address that several brokers advertise, unless a response tells whose it is.
    fn shared(&self, id: BrokerId, address: &str) -> Option<Finding> {
        let sharing = Vec::from_iter(self.brokers.iter().filter(|(_, other)| other.address == address));
        let is_first_of_several = sharing.len() > 1 && *sharing[0].0 == id;
        if !is_first_of_several || sharing.iter().any(|(_, other)| other.other_responder.is_some()) {
            return None;
        }

        let ids = Vec::from_iter(sharing.iter().map(|(id, _)| **id));
        let message =
            format!("Brokers {} all advertise {address}, which can lead to only one.", some_of(&ids));
        let remedy = "Restart each with an --advertise of its own. In place of loopback, also give it a --listen \
                      that other machines reach.";
        let finding = Finding::new(Severity::Critical, Kind::Addresses, message, remedy);
        Some(finding.explaining(ids.iter().flat_map(|id| [Part::Broker(*id), Part::Address(*id)])))
    }

    /// The finding about a certificate that this client has verified, and rejected for its names.
    fn rejected_name(&self, id: BrokerId, advertised: &Advertised) -> Option<Finding> {
        let error = advertised.name_error.as_ref()?;
        let address = &advertised.address;
        let message = format!(
            "Broker {id} advertises {address}, which its certificate doesn't cover, so clients with these \
             settings can't use the partitions that it leads: {error}."
        );
        let remedy = format!(
            "Restart broker {id} with `--advertise {}`, where NAME is in its certificate. Or give it a \
             certificate for {}.",
            address::with_port("NAME", address::split(address)?.1),
            address::host(address)
        );
        Some(
            Finding::new(Severity::Critical, Kind::Addresses, message, &remedy)
                .explaining([Part::Broker(id)]),
        )
    }

    /// The remark on a certificate that only its broker reports. Its clients may not verify names either.
    fn uncovered(&self, id: BrokerId, uncovered: &UncoveredHost) -> Finding {
        let UncoveredHost { listener, host, port, names } = uncovered;
        let place = listener.as_ref().map(|name| format!(" on listener {name}")).unwrap_or_default();
        let covered =
            if names.is_empty() { "no host".to_owned() } else { format!("only {}", some_of(names)) };
        let message = format!(
            "Broker {id} advertises {}{place}, but its certificate covers {covered}. Clients that verify host \
             names, as most do by default, can't use the partitions that it leads.",
            address::join(host, port)
        );

        let name = names.iter().find(|name| !name.contains('*') && !is_loopback(name));
        let right = address::join(name.map_or("NAME", String::as_str), port);
        let change = match listener {
            Some(listener) => format!("{listener}://{right} in advertised.listeners"),
            None => format!("`--advertise {}`", shell_word(&right)),
        };
        let remedy = format!(
            "Restart broker {id} with {change}, or give it a certificate for {host}. To check what an \
             application gets, run this command with its --client-config."
        );
        Finding::new(Severity::Info, Kind::Addresses, message, &remedy)
    }
}

fn own_address_remedy(id: BrokerId) -> String {
    format!(
        "Restart broker {id} with an --advertise that leads to it, or correct the name or port mapping of that \
         address."
    )
}

/// The socket address of a loopback `host:port`.
fn loopback_address(address: &str) -> Option<SocketAddr> {
    let (host, port) = address::split(address).filter(|(host, _)| is_loopback(host))?;
    let ip = address::without_brackets(host).parse().unwrap_or(IpAddr::from(Ipv4Addr::LOCALHOST));
    Some(SocketAddr::new(ip, port))
}

/// Whether a listener gets the connections to a loopback address of its machine.
fn accepts(listener: SocketAddr, address: SocketAddr) -> bool {
    let is_on_wildcard = listener.ip().is_unspecified() && listener.is_ipv4() == address.is_ipv4();
    listener == address || (is_on_wildcard && listener.port() == address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker's machine, its listener, and the addresses for clients and for brokers.
    type Broker = (u8, &'static str, &'static str, &'static str);

    /// Brokers 1, 2 and so on, of which those in `reached` respond.
    fn cluster(brokers: &[Broker], reached: &[i32]) -> Addresses {
        let numbered = || (1..).map(BrokerId::new).zip(brokers);
        let mut addresses = Addresses::default();
        for (id, (machine, listen, address, _)) in numbered() {
            addresses.brokers.insert(id, Advertised { address: (*address).into(), ..Default::default() });

            let machine = IpAddr::from([10, 0, 0, *machine]);
            let facts = AddressFacts {
                replication: numbered().map(|(id, (.., address))| (id, (*address).to_owned())).collect(),
                listening: vec![listen.parse().unwrap()],
                machine_addresses: [machine].into(),
                default_address: Some(machine),
                ..AddressFacts::default()
            };
            addresses.facts.extend(reached.contains(&id.raw()).then_some((id, facts)));
        }
        addresses
    }

    fn found(addresses: &Addresses) -> Vec<(Severity, String)> {
        let start = |finding: &Finding| finding.message.split(" advertise").next().unwrap().to_owned();
        addresses.findings().iter().map(|finding| (finding.severity, start(finding))).collect()
    }

    const A: Broker = (1, "0.0.0.0:9092", "a:9092", "a:9092");
    const LOOPBACK: &str = "127.0.0.1:9092";

    #[test]
    fn loopback_among_machines_names_its_broker_from_either_machine() {
        let brokers = [A, (2, LOOPBACK, LOOPBACK, LOOPBACK)];

        assert_eq!(found(&cluster(&brokers, &[1])), [(Severity::Critical, "Broker 2".into())]);
        assert_eq!(found(&cluster(&brokers, &[1, 2])), [(Severity::Critical, "Broker 2 on 10.0.0.2".into())]);

        let all = [(1, LOOPBACK, LOOPBACK, LOOPBACK), (2, LOOPBACK, LOOPBACK, LOOPBACK)];
        let mut all = cluster(&all, &[1]);
        all.brokers.values_mut().take(1).for_each(|broker| broker.has_remote_coordinator = true);
        assert_eq!(found(&all).len(), 2);
    }

    #[test]
    fn loopback_on_one_machine_or_only_for_clients_is_fine() {
        let beside = (1, "127.0.0.1:9093", "127.0.0.1:9093", "127.0.0.1:9093");
        assert_eq!(found(&cluster(&[A, beside], &[1, 2])), []);
        assert_eq!(found(&cluster(&[A, beside], &[1])), []);

        let mapped = [(1, A.1, "localhost:9092", "a:9092"), (2, A.1, "localhost:9093", "b:9092")];
        assert_eq!(found(&cluster(&mapped, &[1, 2])), []);
    }

    #[test]
    fn a_copied_address_names_the_broker_that_does_not_respond_there() {
        let mut addresses = cluster(&[(2, A.1, A.2, A.3), A], &[2]);
        assert_eq!(found(&addresses), [(Severity::Critical, "Brokers 1, 2 all".into())]);

        addresses.brokers.get_mut(&BrokerId::new(1)).unwrap().other_responder = Some(BrokerId::new(2));
        assert_eq!(found(&addresses), [(Severity::Critical, "Broker 1".into())]);
    }

    #[test]
    fn a_copied_address_for_replication_names_the_broker_on_the_other_host() {
        let addresses = cluster(&[A, (2, A.1, "b:9092", "a:9092")], &[1, 2]);
        assert_eq!(found(&addresses), [(Severity::Critical, "Broker 2".into())]);
    }

    #[test]
    fn a_certificate_is_an_error_only_if_this_client_has_rejected_it() {
        let mut unverified = cluster(&[A], &[1]);
        let uncovered =
            UncoveredHost { listener: None, host: "a".into(), port: 9092, names: vec!["a.net".into()] };
        unverified.facts.values_mut().for_each(|facts| facts.uncovered = vec![uncovered.clone()]);
        assert_eq!(found(&unverified), [(Severity::Info, "Broker 1".into())]);
        assert!(unverified.findings()[0].remedy.contains("`--advertise a.net:9092`"));

        let mut verified = cluster(&[A], &[]);
        verified.brokers.values_mut().for_each(|broker| broker.name_error = Some("not valid".into()));
        assert_eq!(found(&verified), [(Severity::Critical, "Broker 1".into())]);
    }
}
