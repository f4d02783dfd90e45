//! What a rebuild needs to know of one stopped server. It has no secret and no record. Pure.

use loggos_log::inventory::FoundReplica;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::internal::AUDIT_TOPIC;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub cluster_id: String,
    pub broker_id: BrokerId,
    pub life: Life,
    /// How many log directories of that life were not given.
    pub missing_log_dirs: usize,
    /// Whether the server's own coordinator still has a registry.
    pub has_registry: bool,
    /// The size of the empty ensemble that a refused start has founded, if there is one.
    pub ensemble_members: Option<usize>,
    /// `None` if the data directory doesn't show the cluster's mode.
    pub security: Option<Security>,
    /// The replicas of all log directories, with their strays.
    pub replicas: Vec<FoundReplica>,
    /// The directories that have records, but nothing that tells their topic's id.
    pub unidentified: Vec<String>,
}

/// A broker's last incarnation (decision 0015).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Life {
    /// Empty for an incarnation without a name.
    pub name: String,
    pub is_stopped_cleanly: bool,
}

/// The last policy that a server has applied. The greatest is the newest, and at one epoch the stricter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Security {
    pub epoch: u64,
    pub is_required: bool,
}

/// A summary's file. A truncated one is not valid JSON, so it can't pass for a server with fewer replicas.
#[derive(Serialize, Deserialize)]
struct File {
    rebuild_summary_version: u32,
    server: Summary,
}

impl Summary {
    pub fn to_bytes(&self) -> Vec<u8> {
        let file = File { rebuild_summary_version: VERSION, server: self.clone() };
        serde_json::to_vec(&file).expect("a summary has only strings, numbers and lists")
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let file: File = serde_json::from_slice(bytes).ok()?;
        (file.rebuild_summary_version == VERSION).then_some(file.server)
    }

    /// Whether two summaries of one broker lead to the same topics, ISRs and lives.
    pub fn has_same_logs(&self, other: &Self) -> bool {
        self.life == other.life && self.replicas == other.replicas
    }

    /// Whether the server has the audit log, which a cluster keeps if it is secured or has an authorizer.
    pub fn has_audit_log(&self) -> bool {
        self.replicas.iter().any(|replica| replica.topic.as_str() == AUDIT_TOPIC)
    }
}
