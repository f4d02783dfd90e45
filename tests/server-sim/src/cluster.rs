//! What the operator knows of the machines: which are servers, and how each is started. Pure.

use crate::differences::Oddity;
use crate::kernel::agenda::Host;
use crate::mishap::Mishap;
use crate::plan::Plan;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has never run.
    Unused,
    /// It has been started, and may not belong to the ensemble yet.
    Joining,
    Member,
    Retiring,
    /// Its machine is destroyed.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The last release.
    Released,
    Current,
}

#[derive(Clone)]
pub struct Server {
    pub standing: Standing,
    pub version: Version,
    /// Whether it starts without naming another server, and so founds a cluster on an empty disk.
    pub is_founder: bool,
    pub log_dirs: Vec<&'static str>,
    pub oddity: Option<Oddity>,
    /// What it gets with `--set` at each start, as `name=value`.
    pub configs: Vec<String>,
}

pub struct Cluster {
    /// By their hosts.
    pub servers: Vec<Server>,
    /// Whether it is a lone server that has no name yet, and so no peer port that another could join.
    pub is_private: bool,
}

impl Cluster {
    pub fn new(plan: &Plan) -> Self {
        let mishap = plan.mishap.as_ref();
        let unused = |host| Server {
            standing: Standing::Unused,
            version: Version::Current,
            is_founder: false,
            log_dirs: plan.layout.log_dirs[..plan.layout.first_listed].to_vec(),
            oddity: None,
            configs: mishap.map(|mishap| mishap.configs_of(host)).unwrap_or_default(),
        };

        let is_private = plan.founders == 1 && !mishap.is_some_and(Mishap::needs_open_ports);
        Self { servers: (0..plan.operator_host()).map(unused).collect(), is_private }
    }

    pub fn hosts(&self, standings: &[Standing]) -> Vec<Host> {
        (0..self.servers.len()).filter(|host| standings.contains(&self.servers[*host].standing)).collect()
    }

    pub fn members(&self) -> Vec<Host> {
        self.hosts(&[Standing::Joining, Standing::Member, Standing::Retiring])
    }

    /// The members that have joined, and stay.
    pub fn admitted(&self) -> Vec<Host> {
        self.hosts(&[Standing::Member])
    }

    pub fn member_with(&self, oddity: Oddity) -> Option<Host> {
        self.members().into_iter().find(|host| self.servers[*host].oddity == Some(oddity))
    }

    pub fn is_unfit(&self, host: Host) -> bool {
        self.servers[host].oddity.is_some_and(Oddity::is_unfit)
    }

    /// Whether no member starts on the last release any more. Only then does a promise count that the current
    /// version has added.
    pub fn is_upgraded(&self) -> bool {
        self.members().iter().all(|host| self.servers[*host].version == Version::Current)
    }
}
