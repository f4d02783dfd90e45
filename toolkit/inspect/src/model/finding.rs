//! A problem in a cluster: what is wrong, and what to do about it.

use loggos_protocol::ids::{BrokerId, GroupId, Offset, TopicName, TopicPartition};
use serde::Serialize;

/// How urgent a finding is; the most urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The cluster can't write or serve records, or is about to fail so.
    Critical,
    /// It needs attention: a replica is out of sync, or one group is stuck.
    Warning,
    /// It may be intended.
    Info,
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// Its kind, for scripts and metric labels.
    pub reason: &'static str,
    /// What is wrong.
    #[serde(rename = "sentence")]
    pub message: String,
    /// What to do.
    pub remedy: String,
    pub group: Option<GroupId>,
    /// What the console offers for it.
    pub fixes: Vec<Fix>,
}

/// A step that the console offers as a button.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "fix", rename_all = "snake_case")]
pub enum Fix {
    /// Show, copy or skip the record at which the group stands.
    SkipRecord {
        #[serde(flatten)]
        partition: TopicPartition,
        offset: Offset,
    },
    /// Move the group to the nearest offset that exists.
    SetOffset {
        #[serde(flatten)]
        partition: TopicPartition,
        offset: Offset,
    },
    RemoveMember {
        member: String,
    },
    DeleteGroup,
    AbortTransaction {
        transactional_id: String,
    },
    ElectUnclean {
        topic: TopicName,
    },
    ChangeConfig {
        topic: TopicName,
        name: &'static str,
    },
    AddPartitions {
        topic: TopicName,
        count: usize,
    },
    ShowBroker {
        broker: BrokerId,
    },
}

impl Finding {
    pub fn new(severity: Severity, reason: &'static str, message: String, remedy: &str) -> Self {
        Self { severity, reason, message, remedy: remedy.to_owned(), group: None, fixes: Vec::new() }
    }

    /// Orders findings by their harm, worst first.
    pub fn rank(&self) -> (Severity, u8) {
        let order = match self.reason {
            "no_quorum" | "foreign_registry" => 0,
            "no_leader" => 1,
            "under_min_isr" => 2,
            "falling_behind" => 5,
            _ if self.group.is_none() || self.severity == Severity::Info => 3,
            _ => 4,
        };
        (self.severity, order)
    }

    pub fn with(mut self, fixes: impl IntoIterator<Item = Fix>) -> Self {
        self.fixes.extend(fixes);
        self
    }
}
