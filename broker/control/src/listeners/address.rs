//! Parses listen and advertised addresses from options and configs. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An advertised address that clients can't connect to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{option}: '{text}' {problem}; give HOST:PORT, as in broker1.example:9092")]
pub struct InvalidAddress {
    option: String,
    text: String,
    problem: Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("begins with {scheme}://, which is no part of a host: leave it out ('{rest}')")]
    Scheme { scheme: String, rest: String },
    #[error("has a blank in it")]
    Whitespace,
    #[error("names several addresses, but only one can be advertised")]
    List,
    #[error("has a path")]
    Path,
    #[error("has no port")]
    NoPort,
    #[error("has port 0, which clients can't connect to")]
    PortZero,
    #[error("has no port from 1 to 65535")]
    Port,
    #[error("means all addresses of this machine, which clients can't connect to")]
    Unspecified,
    #[error("is no single machine")]
    Multicast,
    #[error("has brackets, which are for IPv6")]
    Brackets,
    #[error("has no IPv6 address that others can dial")]
    Ipv6,
    #[error("has no host")]
    NoHost,
    #[error("has a sign that no host's name has")]
    Character,
    #[error("is no host's name")]
    Label,
    #[error("is neither an IP address nor a name")]
    Numeric,
}

/// Parses the value of `option` as an address that clients or other brokers connect to.
pub fn dialable(option: &str, text: &str) -> Result<(String, u16), InvalidAddress> {
    let invalid = |problem| InvalidAddress { option: option.to_owned(), text: text.to_owned(), problem };
    host_and_port(text).map_err(invalid)
}

fn host_and_port(text: &str) -> Result<(String, u16), Problem> {
    if let Some((scheme, rest)) = text.split_once("://") {
        return Err(Problem::Scheme { scheme: scheme.to_owned(), rest: rest.to_owned() });
    }
    if text.chars().any(char::is_whitespace) {
        return Err(Problem::Whitespace);
    }
    if text.contains(',') {
        return Err(Problem::List);
    }
    if text.contains('/') {
        return Err(Problem::Path);
    }

    let (host, digits) = text.rsplit_once(':').ok_or(Problem::NoPort)?;
    let port = match digits.parse::<u16>() {
        Ok(0) => return Err(Problem::PortZero),
        // Accept a port only in its canonical spelling: `parse` would also take `+9092` and `09092`.
        Ok(port) if port.to_string() == digits => port,
        _ => return Err(Problem::Port),
    };

    let in_brackets = host.strip_circumfix('[', ']');
    let host = in_brackets.unwrap_or(host);
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(Problem::Unspecified),
        Ok(ip) if ip.is_multicast() || ip == Ipv4Addr::BROADCAST => Err(Problem::Multicast),
        Ok(ip) if in_brackets.is_some() && ip.is_ipv4() => Err(Problem::Brackets),
        Ok(_) => Ok((host.to_owned(), port)),
        Err(_) if in_brackets.is_some() || host.contains(':') => Err(Problem::Ipv6),
        Err(_) => check_host_name(host).map(|()| (host.to_owned(), port)),
    }
}

fn check_host_name(host: &str) -> Result<(), Problem> {
    let labels = host.trim_suffix('.');
    if labels.is_empty() {
        return Err(Problem::NoHost);
    }
    if !labels.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character)) {
        return Err(Problem::Character);
    }
    if labels.len() > 253 || labels.split('.').any(|label| label.is_empty() || label.len() > 63) {
        return Err(Problem::Label);
    }

    let last = labels.rsplit('.').next().unwrap_or_default();
    if last.chars().all(|character| character.is_ascii_digit()) {
        return Err(Problem::Numeric);
    }
    Ok(())
}

/// `HOST:PORT`, with brackets where they are needed.
pub fn shown(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undialable_address_is_rejected_with_the_reason() {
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
            let message = dialable("--advertise", text).expect_err(text).to_string();
            assert!(message.starts_with("--advertise: ") && message.contains(why), "{text}: {message}");
        }
    }

    #[test]
    fn a_dialable_address_is_accepted_unchanged() {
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
}
