//! Detects this machine's address when none is configured: the source address of the route to the ensemble,
//! or that of the default route. No packet is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// This machine's address for other machines to dial; `ensemble` is `host:port,…[/chroot]`, or empty.
pub fn address(ensemble: &str) -> Option<IpAddr> {
    towards(ensemble).or_else(of_default_route)
}

/// The address at which this machine reaches a listener of its own.
pub fn dialable(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, bound.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, bound.port()).into(),
    }
}

/// The source address of the route to an ensemble; `None` if all its servers are local.
pub fn towards(ensemble: &str) -> Option<IpAddr> {
    let servers = ensemble.split('/').next().unwrap_or_default();
    servers.split(',').filter(|server| !server.is_empty()).find_map(source_address_for)
}

/// The source address of the route to `server`; `None` if it is local.
fn source_address_for(server: &str) -> Option<IpAddr> {
    let at: SocketAddr = std::net::ToSocketAddrs::to_socket_addrs(server).ok()?.next()?;
    let any: IpAddr = if at.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a datagram socket only consults the routing table.
    socket.connect(at).ok()?;
    let own = socket.local_addr().ok()?.ip();
    (!own.is_loopback() && !own.is_unspecified() && own != at.ip()).then_some(own)
}

/// The addresses of this machine's interfaces, without loopback and link-local ones.
pub fn all() -> Vec<IpAddr> {
    let v4 = own(&read("/proc/net/fib_trie")).into_iter().map(IpAddr::from);
    v4.chain(read("/proc/net/if_inet6").lines().filter_map(global).map(IpAddr::from)).collect()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn of_default_route() -> Option<IpAddr> {
    let routed = routed(&read("/proc/net/route"), &read("/proc/net/fib_trie")).map(IpAddr::from);
    routed.or_else(|| global(&read("/proc/net/if_inet6")).map(IpAddr::from))
}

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
fn routed(routes: &str, trie: &str) -> Option<Ipv4Addr> {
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
fn own(trie: &str) -> Vec<Ipv4Addr> {
    let (mut found, mut last) = (Vec::new(), None);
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
fn global(interfaces: &str) -> Option<Ipv6Addr> {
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
