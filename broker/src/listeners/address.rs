//! Addresses as options and configs give them: those to listen on, and those that somebody can dial. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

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
}
