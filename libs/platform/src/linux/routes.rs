//! Parses the addresses and routes in `/proc/net`. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

/// A line of `/proc/net/route`.
struct Route<'a> {
    interface: &'a str,
    destination: u32,
    mask: u32,
    metric: u32,
}

fn route(line: &str) -> Option<Route<'_>> {
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    // The kernel prints them in native byte order.
    let number = |at: usize| {
        u32::from_str_radix(fields.get(at)?, 16).ok().map(|raw| u32::from_be_bytes(raw.to_ne_bytes()))
    };
    Some(Route {
        interface: fields.first()?,
        destination: number(1)?,
        mask: number(7)?,
        metric: fields.get(6)?.parse().ok()?,
    })
}

/// The machine's address on the network of the default route, else one that is on no network of another
/// interface.
pub fn routed(routes: &str, trie: &str) -> Option<Ipv4Addr> {
    let routes: Vec<Route<'_>> = routes.lines().filter_map(route).collect();
    let default = routes.iter().filter(|route| route.mask == 0).min_by_key(|route| route.metric);
    let rank = |own: &Ipv4Addr| {
        let is_on = |route: &&Route<'_>| route.mask != 0 && u32::from(*own) & route.mask == route.destination;
        match routes.iter().find(is_on) {
            Some(on) if default.is_some_and(|default| default.interface == on.interface) => 0,
            None => 1,
            Some(_) => 2,
        }
    };
    own(trie).into_iter().min_by_key(rank)
}

/// The addresses of this machine in `/proc/net/fib_trie`, in its order, each once.
pub fn own(trie: &str) -> Vec<Ipv4Addr> {
    let mut found = Vec::new();
    let mut last = None;
    for line in trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse::<Ipv4Addr>().ok();
        } else if line == "/32 host LOCAL"
            && let Some(own) = last
            && !own.is_loopback()
            && !found.contains(&own)
        {
            found.push(own);
        }
    }
    found
}

/// The first address of global scope in `/proc/net/if_inet6`.
pub fn global(interfaces: &str) -> Option<Ipv6Addr> {
    interfaces.lines().find_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        (fields.nth(2)? == "00").then(|| Ipv6Addr::from(address))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &str = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0
eth1\t00000000\t0102A8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0
eth1\t0002A8C0\t00000000\t0001\t0\t0\t100\t00FFFFFF\t0\t0\t0
";
    const TRIE: &str = "Main:
  +-- 0.0.0.0/0 3 0 5
Local:
  +-- 0.0.0.0/0 3 0 5
     |-- 127.0.0.1
        /32 host LOCAL
     |-- 172.17.0.0
        /16 link UNICAST
     |-- 172.17.0.1
        /32 host LOCAL
     |-- 192.168.2.7
        /32 host LOCAL
     |-- 192.168.2.255
        /32 link BROADCAST
";

    #[test]
    #[cfg(target_endian = "little")]
    fn the_interface_of_the_default_route_counts_and_not_that_of_containers() {
        assert_eq!(routed(ROUTES, TRIE), Some(Ipv4Addr::new(192, 168, 2, 7)));
        // Clouds give a machine a /32 address without a subnet.
        let lone = TRIE.replace("192.168.2.7", "10.128.0.5");
        assert_eq!(routed(ROUTES, &lone), Some(Ipv4Addr::new(10, 128, 0, 5)));
        assert_eq!(routed("", TRIE), Some(Ipv4Addr::new(172, 17, 0, 1)), "better than none");
        assert_eq!(routed("", ""), None);
    }

    #[test]
    fn link_local_addresses_are_skipped() {
        let link = "fe80000000000000021560fffe000001 02 40 20 80 eth0\n00000000000000000000000000000001 01 80 10 80 lo\n";
        let wide = "20010db8000000000000000000000007 02 40 00 80 eth0\n";
        assert_eq!(global(link), None);
        assert_eq!(global(&format!("{link}{wide}")), "2001:db8::7".parse().ok());
    }
}
