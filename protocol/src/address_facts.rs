//! What a broker knows about the addresses at which clients and other brokers look for it.
//!
//! The facts travel in a tagged field of DescribeCluster. They stand apart from `facts`, which brokers and
//! consoles request all the time, because these take a look at the machine's interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::batch::Compression;
use crate::ids::BrokerId;
use crate::kafka::PrivateTag;
use crate::tiering::Tagged;

/// The tagged field, which is empty in a request.
pub const TAG: i32 = PrivateTag::Addresses as i32;

/// One broker's response. A client that may not describe the cluster gets none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressFacts {
    /// The `host:port` at which brokers connect to each live broker.
    pub replication: BTreeMap<BrokerId, String>,
    /// The addresses on which the responding broker listens.
    pub listening: Vec<SocketAddr>,
    /// The addresses of its machine, without loopback.
    pub machine_addresses: BTreeSet<IpAddr>,
    /// The one of those that other machines most likely reach.
    pub default_address: Option<IpAddr>,
    /// The `host:port` for a client on another machine. Only a lone server has it, which gives each client
    /// the address that the client has connected to.
    pub remote_address: Option<String>,
    /// Its listeners whose certificate doesn't cover the advertised host.
    pub uncovered: Vec<UncoveredHost>,
}

impl Tagged for AddressFacts {
    const CODEC: Compression = Compression::None;
}

/// An advertised host that a client rejects if it verifies the listener's certificate against it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UncoveredHost {
    /// The listener's name; `None` for the listener of `--listen`.
    pub listener: Option<String>,
    /// The host that the listener advertises.
    pub host: String,
    /// The port that the listener advertises.
    pub port: u16,
    /// The host names and IP addresses that the certificate covers.
    pub names: Vec<String>,
}
