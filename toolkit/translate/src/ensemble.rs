//! KRaft's voters and ZooKeeper's servers as `--servers`.

use std::collections::BTreeSet;

use crate::finding::Origin;
use crate::translator::{Translator, host_and_port};

pub(crate) struct Voter {
    pub id: Option<i32>,
    pub host: String,
    pub port: u16,
}

/// Whether Loggos' own options say where the ensemble is.
pub(crate) fn is_given(translator: &mut Translator<'_>, origin: &Origin) -> bool {
    let flag = ["servers", "join", "coordinator"].into_iter().find(|flag| translator.given(flag).is_some());
    if let Some(flag) = flag {
        translator.warn(origin, format!("--{flag} is given, and takes precedence"));
    }
    flag.is_some()
}

/// Sets `--servers`, or `--join` for a server that is not among the founders. `own` is this server's id.
pub(crate) fn form(
    translator: &mut Translator<'_>,
    origin: &Origin,
    mut voters: Vec<Voter>,
    own: Option<i32>,
) {
    // Every server must get the same list.
    voters.sort_by(|a, b| (a.id, &a.host, a.port).cmp(&(b.id, &b.host, b.port)));

    let hosts: BTreeSet<&String> = voters.iter().map(|voter| &voter.host).collect();
    // An image that sets the peer port does so on every machine.
    let given_port = translator.given("peer-listen").and_then(host_and_port).map(|(_, port)| port);
    let has_one_voter_per_host = hosts.len() == voters.len();
    let port = if has_one_voter_per_host { given_port.filter(|port| *port != 0) } else { None };

    let has_ids = own.is_some() && voters.iter().all(|voter| voter.id.is_some());
    // An ensemble is founded by an odd number of servers. The one with the highest id joins afterwards.
    if has_ids && voters.len().is_multiple_of(2) {
        voters.pop();
    }

    let addresses: Vec<_> =
        voters.iter().map(|voter| format!("{}:{}", voter.host, port.unwrap_or(voter.port))).collect();
    if voters.iter().any(|voter| ["", "0.0.0.0", "[::]"].contains(&voter.host.as_str())) {
        translator
            .reject(origin, "name each server as the others reach it, the same on all, or give --servers");
    } else if voters.len().is_multiple_of(2) {
        translator.reject(origin, "name 1, 3, 5 or 7 servers; others can --join");
    } else if has_ids && voters.iter().all(|voter| voter.id != own) {
        translator.option(origin, "join", &addresses[0]);
    } else {
        translator.option(origin, "servers", addresses.join(","));
    }
}
