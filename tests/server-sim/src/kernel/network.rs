//! TCP between the hosts: ordered bytes with a latency and a window, on links that can fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use rand::prelude::*;
use rand::rngs::SmallRng;
use rustix::io::{Errno, Result};

use super::agenda::{Agenda, Event, Host, SocketId};
use super::links::{FaultyLink, LinkFault, SEGMENT_BYTES};

const RETRANSMISSION: Duration = Duration::from_millis(200);
const LOOPBACK_LATENCY: Duration = Duration::from_micros(10);

pub fn name_of(host: Host) -> String {
    format!("server-{host}")
}

/// An address from the range for documentation. No packet leaves the simulation.
pub const fn address_of(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host as u8 + 1)
}

/// The host with this name or address, which may have a port.
pub fn host_at(address: &str) -> Host {
    let name = address.split(':').next().unwrap();
    let found = (0..usize::from(u8::MAX))
        .find(|host| name == name_of(*host) || name == address_of(*host).to_string());
    found.unwrap_or_else(|| panic!("no client can reach {address}"))
}

enum Packet {
    Connect,
    Accepted,
    Bytes(Bytes),
    End,
    Reset,
}

impl Packet {
    const fn payload_bytes(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unconnected,
    Open,
    Broken(Errno),
    Closed,
}

#[derive(Default)]
pub struct Socket {
    pub local: Option<SocketAddrV4>,
    pub remote: Option<SocketAddrV4>,
    /// Programs connect such sockets only to learn their own address.
    pub is_datagram: bool,
    /// Counts what has happened to it, for edge-triggered polling.
    pub edges: u64,
    /// The task of the workload that waits for it.
    pub waker: Option<Waker>,
    /// It fails once its packets have been lost for so long.
    pub user_timeout: Option<Duration>,
    lost_since: Option<Duration>,
    host: Host,
    remote_host: Host,
    peer: Option<SocketId>,
    /// Whether its peer has opened the connection.
    is_accepted: bool,
    state: State,
    backlog: VecDeque<SocketId>,
    /// What it has sent, with the times of arrival.
    in_flight: VecDeque<(Duration, Packet)>,
    /// How many of those bytes a slow link has carried already.
    carried: usize,
    /// The bytes that it has sent and its peer has not read.
    unread: usize,
    received: bytes::BytesMut,
    has_received_end: bool,
    has_sent_end: bool,
}

impl Socket {
    pub const fn error(&self) -> Option<Errno> {
        match self.state {
            State::Broken(error) => Some(error),
            _ => None,
        }
    }

    /// Takes the oldest packet in flight, or as much of it as a slow link has carried.
    fn take_arrived(&mut self) -> Packet {
        let (arrival, mut packet) = self.in_flight.pop_front().unwrap();
        if let Packet::Bytes(bytes) = &mut packet
            && (1..bytes.len()).contains(&self.carried)
        {
            self.in_flight.push_front((arrival, Packet::Bytes(bytes.split_off(self.carried))));
        }

        self.carried = self.carried.saturating_sub(packet.payload_bytes());
        packet
    }
}

pub struct Network {
    pub sockets: Vec<Socket>,
    /// Hosts without power, which don't even refuse a connection.
    pub dark_hosts: BTreeSet<Host>,
    /// Hosts whose polling threads must look again.
    pub stirred_hosts: BTreeSet<Host>,
    pub latency: Duration,
    /// From the first host to the second.
    faulty_links: BTreeMap<(Host, Host), FaultyLink>,
    /// The limited links of single hosts, which all their connections to other hosts share.
    uplinks: BTreeMap<Host, FaultyLink>,
    /// What was sent on the links that are captured, from the first host to the second.
    captures: BTreeMap<(Host, Host), Vec<u8>>,
    window: usize,
    listeners: BTreeMap<(Host, u16), SocketId>,
    rng: SmallRng,
}

impl Network {
    pub fn draw(rng: &mut SmallRng) -> Self {
        Self {
            sockets: Vec::new(),
            dark_hosts: BTreeSet::new(),
            stirred_hosts: BTreeSet::new(),
            latency: Duration::from_micros(*[50, 300, 2_000].choose(rng).unwrap()),
            faulty_links: BTreeMap::new(),
            uplinks: BTreeMap::new(),
            captures: BTreeMap::new(),
            window: *[32 << 10, 256 << 10, 4 << 20].choose(rng).unwrap(),
            listeners: BTreeMap::new(),
            rng: SmallRng::from_rng(rng),
        }
    }

    pub fn open(&mut self, host: Host) -> SocketId {
        self.sockets.push(Socket { host, remote_host: host, ..Socket::default() });
        self.sockets.len() - 1
    }

    pub fn open_pair(&mut self, host: Host) -> [SocketId; 2] {
        let pair = [self.open(host), self.open(host)];
        for (own, other) in [(pair[0], pair[1]), (pair[1], pair[0])] {
            self.sockets[own].peer = Some(other);
            self.sockets[own].state = State::Open;
        }
        pair
    }

    pub fn bind(&mut self, id: SocketId, mut address: SocketAddrV4) -> Result<()> {
        let socket = &mut self.sockets[id];
        let ip = *address.ip();
        if !ip.is_unspecified() && !ip.is_loopback() && ip != address_of(socket.host) {
            return Err(Errno::ADDRNOTAVAIL);
        }
        if self.listeners.contains_key(&(socket.host, address.port())) {
            return Err(Errno::ADDRINUSE);
        }

        if address.port() == 0 {
            address.set_port(32_768 + (id % 28_000) as u16);
        }
        socket.local = Some(address);
        Ok(())
    }

    pub fn listen(&mut self, id: SocketId) {
        let socket = &self.sockets[id];
        self.listeners.insert((socket.host, socket.local.unwrap().port()), id);
    }

    pub fn accept(&mut self, id: SocketId) -> Result<SocketId> {
        self.sockets[id].backlog.pop_front().ok_or(Errno::AGAIN)
    }

    pub fn connect(&mut self, agenda: &mut Agenda, id: SocketId, to: SocketAddrV4) {
        let socket = &mut self.sockets[id];
        socket.remote = Some(to);

        let mut source = Ipv4Addr::LOCALHOST;
        if !to.ip().is_loopback() && !to.ip().is_unspecified() {
            socket.remote_host = usize::from(to.ip().octets()[3].wrapping_sub(1));
            source = address_of(socket.host);
        }
        self.bind(id, SocketAddrV4::new(source, 0)).unwrap();

        if !self.sockets[id].is_datagram {
            self.transmit(agenda, id, Packet::Connect);
        }
    }

    /// How many bytes the socket takes now.
    pub fn room(&self, id: SocketId) -> Result<usize> {
        let socket = &self.sockets[id];
        match socket.state {
            State::Broken(error) => Err(error),
            State::Open if socket.has_sent_end => Err(Errno::PIPE),
            State::Open if socket.unread < self.window => Ok(self.window - socket.unread),
            _ => Err(Errno::AGAIN),
        }
    }

    pub fn send(&mut self, agenda: &mut Agenda, id: SocketId, bytes: &[u8]) -> Result<usize> {
        let len = bytes.len().min(self.room(id)?);
        let socket = &mut self.sockets[id];
        socket.unread += len;
        if let Some(capture) = self.captures.get_mut(&(socket.host, socket.remote_host)) {
            capture.extend_from_slice(&bytes[..len]);
        }

        // Some frames arrive in two parts.
        let split = if self.rng.random_ratio(1, 20) { self.rng.random_range(0..=len) } else { len };
        for part in [&bytes[..split], &bytes[split..len]] {
            if !part.is_empty() {
                self.transmit(agenda, id, Packet::Bytes(Bytes::copy_from_slice(part)));
            }
        }
        Ok(len)
    }

    /// Up to `len` received bytes; none at the end of the stream.
    pub fn peek(&self, id: SocketId, len: usize) -> Result<Vec<u8>> {
        let socket = &self.sockets[id];
        if socket.received.is_empty() && !socket.has_received_end {
            return Err(socket.error().unwrap_or(Errno::AGAIN));
        }
        Ok(socket.received[..len.min(socket.received.len())].to_vec())
    }

    pub fn receive(&mut self, id: SocketId, len: usize) -> Result<Vec<u8>> {
        let bytes = self.peek(id, len)?;
        bytes::Buf::advance(&mut self.sockets[id].received, bytes.len());

        if let Some(peer) = self.sockets[id].peer {
            if self.sockets[peer].unread >= self.window {
                self.stir(peer);
            }
            self.sockets[peer].unread -= bytes.len();
        }
        Ok(bytes)
    }

    /// The socket's events, as epoll reports them.
    pub fn readiness(&self, id: SocketId) -> i32 {
        let socket = &self.sockets[id];
        let conditions = [
            (!socket.received.is_empty() || !socket.backlog.is_empty(), libc::EPOLLIN),
            (self.room(id) != Err(Errno::AGAIN), libc::EPOLLOUT),
            (socket.has_received_end, libc::EPOLLIN | libc::EPOLLRDHUP),
            (socket.has_received_end && socket.has_sent_end, libc::EPOLLHUP),
            (socket.error().is_some(), libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR),
        ];
        conditions.into_iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
    }

    pub fn shut_down(&mut self, agenda: &mut Agenda, id: SocketId, also_reading: bool) {
        self.sockets[id].has_sent_end = true;
        self.sockets[id].has_received_end |= also_reading;
        self.transmit(agenda, id, Packet::End);
        self.stir(id);
    }

    pub fn close(&mut self, agenda: &mut Agenda, id: SocketId) {
        self.listeners.retain(|_, listener| *listener != id);
        while let Ok(unaccepted) = self.accept(id) {
            self.close(agenda, unaccepted);
        }

        let socket = &mut self.sockets[id];
        if socket.peer.is_none() {
            // Nobody has accepted it, so its attempts to connect simply end.
            socket.in_flight.clear();
            socket.state = State::Closed;
            return;
        }

        let has_unread_bytes = !std::mem::take(&mut socket.received).is_empty();
        socket.state = State::Closed;
        self.transmit(agenda, id, if has_unread_bytes { Packet::Reset } else { Packet::End });
    }

    pub fn break_links(&mut self, links: &[(Host, Host)], fault: LinkFault) {
        self.faulty_links.extend(links.iter().map(|link| (*link, FaultyLink::new(fault))));
    }

    pub fn repair_links(&mut self, links: &[(Host, Host)]) {
        self.faulty_links.retain(|link, _| !links.contains(link));
    }

    pub fn repair_all_links(&mut self) {
        self.faulty_links.clear();
        self.uplinks.clear();
    }

    /// Limits all that a host sends, to clients too.
    pub fn limit_uplink(&mut self, host: Host, bytes_per_second: u32) {
        self.uplinks.insert(host, FaultyLink::new(LinkFault::Slow { bytes_per_second }));
    }

    /// Keeps all that one host sends to another from now on, of all their connections together.
    pub fn begin_capture(&mut self, link: (Host, Host)) {
        self.captures.insert(link, Vec::new());
    }

    pub fn end_captures(&mut self) -> BTreeMap<(Host, Host), Vec<u8>> {
        std::mem::take(&mut self.captures)
    }

    /// Drops what a host has sent. Its peers notice nothing until it is back and resets their connections.
    pub fn cut_power(&mut self, host: Host) {
        self.dark_hosts.insert(host);
        for socket in self.sockets.iter_mut().filter(|socket| socket.host == host) {
            socket.in_flight.clear();
        }
    }

    /// Resets all connections between this host and others, as a firewall does.
    pub fn reset_connections(&mut self, host: Host) {
        for id in 0..self.sockets.len() {
            let socket = &self.sockets[id];
            if (socket.host == host) != (socket.remote_host == host) {
                self.fail(id, Errno::CONNRESET);
            }
        }
    }

    fn fail(&mut self, id: SocketId, error: Errno) {
        let socket = &mut self.sockets[id];
        socket.in_flight.clear();
        if socket.state != State::Closed {
            socket.state = State::Broken(error);
            self.stir(id);
        }
    }

    fn stir(&mut self, id: SocketId) {
        let socket = &mut self.sockets[id];
        socket.edges += 1;
        self.stirred_hosts.insert(socket.host);
        if let Some(waker) = socket.waker.take() {
            waker.wake();
        }
    }

    fn transmit(&mut self, agenda: &mut Agenda, id: SocketId, packet: Packet) {
        let socket = &mut self.sockets[id];
        let latency = if socket.host == socket.remote_host { LOOPBACK_LATENCY } else { self.latency };
        let factor = if self.rng.random_ratio(1, 200) { 20.0 } else { self.rng.random_range(0.5..1.5) };
        let arrival = agenda.now() + latency.mul_f64(factor);

        if socket.in_flight.is_empty() {
            agenda.schedule(arrival, Event::Delivery(id));
        }
        socket.in_flight.push_back((arrival, packet));
    }

    fn is_lost(&self, sender: &Socket, packet: &Packet) -> bool {
        let fault_of = |link: (Host, Host)| self.faulty_links.get(&link).map(|link| link.fault);
        let outbound = (sender.host, sender.remote_host);
        let dialled = if sender.is_accepted { (sender.remote_host, sender.host) } else { outbound };
        let is_large = packet.payload_bytes() > SEGMENT_BYTES;

        self.dark_hosts.contains(&sender.remote_host)
            || fault_of(outbound) == Some(LinkFault::Cut)
            || fault_of(dialled) == Some(LinkFault::Firewall)
            || (is_large && fault_of(outbound) == Some(LinkFault::DropsLargePackets))
    }

    fn retransmit(&mut self, agenda: &mut Agenda, id: SocketId) {
        let now = agenda.now();
        let socket = &mut self.sockets[id];
        let lost_for = now - *socket.lost_since.get_or_insert(now);

        if socket.user_timeout.is_some_and(|timeout| lost_for >= timeout) {
            self.fail(id, Errno::TIMEDOUT);
        } else {
            agenda.schedule(now + RETRANSMISSION, Event::Delivery(id));
        }
    }

    /// If a socket's oldest bytes have yet to cross a slow link, queues a segment of them there, and returns
    /// the time of its arrival. Small writes share a segment, as in TCP.
    fn enqueue_segment(&mut self, now: Duration, id: SocketId) -> Option<Duration> {
        let socket = &mut self.sockets[id];
        if socket.host == socket.remote_host {
            return None;
        }

        let faulty_link = self.faulty_links.get_mut(&(socket.host, socket.remote_host));
        let link = faulty_link.or_else(|| self.uplinks.get_mut(&socket.host))?;
        if socket.carried > 0 || socket.in_flight.front()?.1.payload_bytes() == 0 {
            return None;
        }

        let waiting: usize = socket.in_flight.iter().map(|(_, packet)| packet.payload_bytes()).sum();
        let segment = waiting.min(SEGMENT_BYTES);
        let arrival = link.enqueue(now, segment)?;
        socket.carried = segment;
        Some(arrival)
    }

    /// Delivers the oldest packet that a socket has sent.
    pub fn deliver(&mut self, agenda: &mut Agenda, id: SocketId) {
        let socket = &self.sockets[id];
        let Some((_, oldest)) = socket.in_flight.front() else { return };
        if self.is_lost(socket, oldest) {
            self.retransmit(agenda, id);
            return;
        }

        self.sockets[id].lost_since = None;
        if let Some(arrival) = self.enqueue_segment(agenda.now(), id) {
            agenda.schedule(arrival, Event::Delivery(id));
            return;
        }

        let socket = &mut self.sockets[id];
        let packet = socket.take_arrived();
        if let Some((arrival, _)) = socket.in_flight.front() {
            agenda.schedule(*arrival, Event::Delivery(id));
        }

        match (packet, socket.peer) {
            (Packet::Connect, _) => self.reach_listener(agenda, id),
            (packet, Some(peer)) => self.arrive(agenda, peer, packet),
            (_, None) => {}
        }
    }

    fn arrive(&mut self, agenda: &mut Agenda, id: SocketId, packet: Packet) {
        let socket = &mut self.sockets[id];
        match (packet, socket.state) {
            (Packet::Reset, _) => self.fail(id, Errno::CONNRESET),
            (_, State::Closed | State::Broken(_)) => self.transmit(agenda, id, Packet::Reset),
            (Packet::Connect | Packet::Accepted, _) => socket.state = State::Open,
            (Packet::Bytes(bytes), _) => socket.received.extend_from_slice(&bytes),
            (Packet::End, _) => socket.has_received_end = true,
        }
        self.stir(id);
    }

    fn reach_listener(&mut self, agenda: &mut Agenda, client: SocketId) {
        let Socket { host, remote_host, local, remote, .. } = self.sockets[client];
        let listener = self.listeners.get(&(remote_host, remote.unwrap().port())).copied();
        let is_reachable = |listener: &SocketId| {
            host == remote_host || !self.sockets[*listener].local.unwrap().ip().is_loopback()
        };
        let Some(listener) = listener.filter(is_reachable) else {
            self.fail(client, Errno::CONNREFUSED);
            return;
        };

        let accepted = self.open(remote_host);
        self.sockets[accepted] = Socket {
            host: remote_host,
            remote_host: host,
            local: remote,
            remote: local,
            peer: Some(client),
            is_accepted: true,
            state: State::Open,
            ..Socket::default()
        };
        self.sockets[client].peer = Some(accepted);
        self.transmit(agenda, accepted, Packet::Accepted);

        self.sockets[listener].backlog.push_back(accepted);
        self.stir(listener);
    }
}
