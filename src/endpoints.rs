//! Where a broker listens and what is told of it: addresses that somebody can dial, in our spelling or in Kafka's. Pure
//! but for names of listeners, which are looked up. Called by `roles` and `config`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Kafka's configs that are options here, with what to give instead.
const OPTIONS: [(&str, &str); 20] = [
    ("advertised.host.name", "--advertise HOST:PORT"),
    ("advertised.port", "--advertise HOST:PORT"),
    ("broker.id", "--broker-id"),
    ("broker.rack", "--rack"),
    ("controller.listener.names", "nothing: there is no such listener"),
    ("controller.quorum.bootstrap.servers", "--servers HOST:2888,…"),
    ("controller.quorum.voters", "--servers HOST:2888,…"),
    ("host.name", "--listen ADDR:PORT"),
    ("inter.broker.listener.name", "--replication-advertise HOST:PORT, which other brokers are told"),
    ("listener.security.protocol.map", "nothing: there is one listener, without TLS and SASL"),
    ("log.dir", "--data-dir"),
    ("log.dirs", "--data-dir"),
    ("metadata.log.dir", "--data-dir"),
    ("node.id", "--broker-id"),
    ("port", "--listen ADDR:PORT"),
    ("process.roles", "nothing: `loggos serve` is both, --coordinator makes it a broker alone"),
    ("security.inter.broker.protocol", "nothing: there is one listener, without TLS and SASL"),
    ("zookeeper.connect", "--coordinator HOST:PORT,…[/chroot]"),
    ("zookeeper.connection.timeout.ms", "--session-timeout-ms"),
    ("zookeeper.session.timeout.ms", "--session-timeout-ms"),
];

/// Kafka's name of a listener without TLS and SASL.
const PLAINTEXT: &str = "PLAINTEXT";

/// An address that clients or other brokers shall dial.
///
/// # Errors
/// A sentence that says why nobody can.
pub fn dialable(option: &str, text: &str) -> Result<(String, u16), String> {
    let refused =
        |why: &str| Err(format!("{option}: '{text}' {why}; give HOST:PORT, as in broker1.example:9092"));
    if let Some((scheme, rest)) = text.split_once("://") {
        return refused(&format!(
            "begins with {scheme}://, which is no part of a host: leave it out ('{rest}')"
        ));
    }
    if text.chars().any(char::is_whitespace) {
        return refused("has a blank in it");
    }
    if text.contains(',') {
        return refused("names several addresses, and one is told");
    }
    if text.contains('/') {
        return refused("has a path");
    }
    let Some((host, port)) = text.rsplit_once(':') else { return refused("has no port") };
    let port = match port.parse::<u16>() {
        Ok(0) => return refused("has port 0, which nobody can dial"),
        Ok(port) if port.to_string().len() == port_digits(text) => port,
        _ => return refused("has no port from 1 to 65535"),
    };
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = in_brackets.unwrap_or(host);
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => {
            refused("means all addresses of this machine, and nobody can dial that")
        }
        Ok(ip) if ip.is_multicast() || ip == Ipv4Addr::BROADCAST => refused("is no single machine"),
        Ok(ip) if in_brackets.is_some() && ip.is_ipv4() => refused("has brackets, which are for IPv6"),
        Ok(_) => Ok((host.to_owned(), port)),
        Err(_) if in_brackets.is_some() || host.contains(':') => {
            refused("has no IPv6 address that others can dial")
        }
        Err(_) => name(host).map_or_else(refused, |()| Ok((host.to_owned(), port))),
    }
}

/// The digits behind the last colon: `+9092` and `09092` are no ports.
fn port_digits(text: &str) -> usize {
    text.rsplit_once(':').map_or(0, |(_, port)| port.len())
}

/// Whether a host's name can be one.
fn name(host: &str) -> Result<(), &'static str> {
    let labels = host.strip_suffix('.').unwrap_or(host);
    if labels.is_empty() {
        return Err("has no host");
    }
    let is_in_names = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    if !labels.chars().all(is_in_names) {
        return Err("has a sign that no host's name has");
    }
    if labels.len() > 253 || labels.split('.').any(|label| label.is_empty() || label.len() > 63) {
        return Err("is no host's name");
    }
    let last = labels.rsplit('.').next().unwrap_or_default();
    if last.chars().all(|character| character.is_ascii_digit()) {
        return Err("is neither an IP address nor a name");
    }
    Ok(())
}

/// An address of this machine to listen on. `:PORT` and `*:PORT` are all of them.
///
/// # Errors
/// A sentence.
pub fn listen(text: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let port = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match port {
        Some(("" | "*", port)) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        Some(("localhost", port)) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => Err("it must be an address of this machine and a port, as in 127.0.0.1:9092, or 0.0.0.0:9092 for all \
                  of them; names are for --advertise"
            .to_owned()),
    }
}

/// The addresses given in Kafka's configs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Spelled {
    /// `listeners`: where to listen.
    pub listen: Option<SocketAddr>,
    /// `advertised.listeners`, or the name in `listeners`: what clients are told.
    pub advertise: Option<(String, u16)>,
}

/// Takes `listeners` and `advertised.listeners` out of Kafka's configs, as far as one PLAINTEXT listener goes.
///
/// # Errors
/// A sentence that names the option to give instead.
pub fn take(configs: &mut BTreeMap<String, String>) -> Result<Spelled, String> {
    for (name, instead) in OPTIONS {
        if let Some(value) = configs.get(name) {
            return Err(format!("--set {name}={value}: that is no config here, give {instead}"));
        }
    }
    let mut spelled = Spelled::default();
    if let Some(value) = configs.remove("listeners") {
        let given = plaintext("listeners", &value, "--listen ADDR:PORT")?;
        let (host, port) = given.rsplit_once(':').unwrap_or((given, ""));
        spelled.listen = Some(match listen(given) {
            Ok(address) => address,
            Err(_) => found(host, port).ok_or_else(|| {
                format!(
                    "--set listeners={value}: that is no address of this machine; give --listen 0.0.0.0:9092"
                )
            })?,
        });
        // As Kafka has it, a name to listen on is also what clients are told.
        if !host.is_empty() && host != "*" && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
            spelled.advertise = dialable("--set listeners", given).ok();
        }
    }
    if let Some(value) = configs.remove("advertised.listeners") {
        let given = plaintext("advertised.listeners", &value, "--advertise HOST:PORT")?;
        spelled.advertise = Some(dialable("--set advertised.listeners", given)?);
    }
    Ok(spelled)
}

/// The address of one PLAINTEXT listener.
fn plaintext<'a>(name: &str, value: &'a str, instead: &str) -> Result<&'a str, String> {
    let refused = |why: &str| Err(format!("--set {name}={value}: {why}; give {instead}"));
    if value.contains(',') {
        let why =
            "there is one listener (other brokers can be told another address: --replication-advertise)";
        return refused(why);
    }
    match value.trim().split_once("://") {
        Some((protocol, address)) if protocol.eq_ignore_ascii_case(PLAINTEXT) => Ok(address),
        Some((protocol, _)) => refused(&format!("{protocol} isn't served, only {PLAINTEXT} is")),
        None => refused("that isn't PLAINTEXT://HOST:PORT"),
    }
}

/// The address of this machine that `host` names.
fn found(host: &str, port: &str) -> Option<SocketAddr> {
    let port = port.parse::<u16>().ok()?;
    let found = std::net::ToSocketAddrs::to_socket_addrs(&(host, port)).ok()?.collect::<Vec<_>>();
    found.iter().find(|address| address.is_ipv4()).or(found.first()).copied()
}

/// `HOST:PORT`, with brackets where they are needed.
pub fn shown(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_can_dial_is_refused_with_the_reason() {
        for (text, why) in [
            ("PLAINTEXT://h:9092", "PLAINTEXT://"),
            ("h:0", "port 0"),
            ("h", "no port"),
            ("h:", "no port"),
            ("h:65536", "65535"),
            ("h:+9092", "65535"),
            ("h:-1", "65535"),
            ("h:9092/kafka", "path"),
            ("0.0.0.0:9092", "all addresses"),
            ("[::]:9092", "all addresses"),
            (":::9092", "all addresses"),
            (":9092", "no host"),
            ("[]:9092", "IPv6"),
            (" h:9092", "blank"),
            ("h :9092", "blank"),
            (" ", "blank"),
            ("a:9092,b:9092", "several"),
            ("$(HOSTNAME):9092", "sign"),
            ("${HOST}:9092", "sign"),
            ("<host>:9092", "sign"),
            ("user@h:9092", "sign"),
            ("10.0.0.256:9092", "neither"),
            ("10.0.0:9092", "neither"),
            ("a..b:9092", "no host's name"),
            ("255.255.255.255:9092", "no single machine"),
            ("224.0.0.1:9092", "no single machine"),
            ("[fe80::1%eth0]:9092", "IPv6"),
            ("[10.0.0.1]:9092", "brackets"),
        ] {
            let said = dialable("--advertise", text).expect_err(text);
            assert!(said.starts_with("--advertise: ") && said.contains(why), "{text}: {said}");
        }
    }

    #[test]
    fn what_can_be_dialled_is_taken_as_it_is() {
        for (text, host) in [
            ("broker1.example:9092", "broker1.example"),
            ("broker_1:9092", "broker_1"),
            ("kafka-0.kafka.default.svc.cluster.local.:9092", "kafka-0.kafka.default.svc.cluster.local."),
            ("127.0.0.1:9092", "127.0.0.1"),
            ("[2001:db8::1]:9092", "2001:db8::1"),
            ("2001:db8::1:9092", "2001:db8::1"),
        ] {
            assert_eq!(dialable("--advertise", text), Ok((host.to_owned(), 9092)), "{text}");
        }
        assert_eq!(shown("2001:db8::1", 9092), "[2001:db8::1]:9092");
    }

    fn spelled(pairs: &[(&str, &str)]) -> Result<Spelled, String> {
        let mut configs =
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let taken = take(&mut configs);
        assert!(taken.is_err() || configs.is_empty(), "{configs:?}");
        taken
    }

    #[test]
    fn kafkas_spelling_of_one_plaintext_listener_is_understood() {
        let told = |host: &str, port| Some((host.to_owned(), port));
        let all = Some(SocketAddr::from(([0, 0, 0, 0], 9092)));
        let both = [("listeners", "PLAINTEXT://:9092"), ("advertised.listeners", "PLAINTEXT://b1:9092")];
        assert_eq!(spelled(&both), Ok(Spelled { listen: all, advertise: told("b1", 9092) }));
        assert_eq!(
            spelled(&[("listeners", "PLAINTEXT://0.0.0.0:9092")]),
            Ok(Spelled { listen: all, advertise: None })
        );
        let here = Some(SocketAddr::from(([127, 0, 0, 1], 9093)));
        assert_eq!(
            spelled(&[("listeners", "PLAINTEXT://localhost:9093")]),
            Ok(Spelled { listen: here, advertise: told("localhost", 9093) })
        );
    }

    #[test]
    fn more_than_that_is_refused_with_the_option_to_give() {
        for (name, value, instead) in [
            (
                "advertised.listeners",
                "INTERNAL://b:29092,EXTERNAL://localhost:9092",
                "--replication-advertise",
            ),
            ("advertised.listeners", "SASL_SSL://b:9092", "--advertise"),
            ("advertised.listeners", "b:9092", "--advertise"),
            ("advertised.listeners", "PLAINTEXT://0.0.0.0:9092", "HOST:PORT"),
            ("listeners", "SSL://:9093", "--listen"),
            ("broker.id", "3", "--broker-id"),
            ("zookeeper.connect", "zk:2181", "--coordinator"),
        ] {
            let said = spelled(&[(name, value)]).expect_err(name);
            assert!(said.starts_with("--set ") && said.contains(instead), "{said}");
        }
    }
}
