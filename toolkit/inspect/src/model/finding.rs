//! A problem in a cluster: what is wrong, and what to do about it.

use loggos_protocol::ids::{BrokerId, GroupId, Offset, TopicName, TopicPartition};
use serde::Serialize;

use super::kind::Kind;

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

/// A part of the cluster whose fault one finding explains, and from which another follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A broker's process, or the network to it.
    Broker(BrokerId),
    /// The replicas on a broker.
    Replicas(BrokerId),
    /// The replicas that lag on a broker, for a cause that is not known.
    Lag(BrokerId),
    /// The address at which other brokers connect to a broker.
    Address(BrokerId),
    /// A coordination server's vote.
    Vote(i32),
    /// The network from a broker's machine to the other end of a link that fails.
    LinkEnd(BrokerId),
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    #[serde(rename = "reason")]
    pub kind: Kind,
    /// What is wrong.
    #[serde(rename = "sentence")]
    pub message: String,
    /// What to do.
    pub remedy: String,
    pub group: Option<GroupId>,
    /// What the console offers for it.
    pub fixes: Vec<Fix>,
    /// The kind of the finding that explains this one, and is shown in its place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Kind>,
    /// The parts whose faults follow from this finding.
    #[serde(skip)]
    pub(super) explains: Vec<Part>,
    /// The parts from whose fault this finding may follow.
    #[serde(skip)]
    pub(super) due_to: Vec<Part>,
    /// The end of `remedy`, if that loses records.
    #[serde(skip)]
    pub(super) last_resort: Option<String>,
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
    ResumeGroup,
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
    pub fn new(severity: Severity, kind: Kind, message: String, remedy: &str) -> Self {
        Self {
            severity,
            kind,
            message,
            remedy: remedy.to_owned(),
            group: None,
            fixes: Vec::new(),
            cause: None,
            explains: Vec::new(),
            due_to: Vec::new(),
            last_resort: None,
        }
    }

    /// Orders findings by their harm, worst first.
    pub fn rank(&self) -> (Severity, u8) {
        let order = match self.kind {
            Kind::NoQuorum | Kind::ForeignRegistry => 0,
            Kind::NoLeader => 1,
            Kind::UnderMinIsr => 2,
            Kind::FallingBehind => 5,
            _ if self.group.is_none() || self.severity == Severity::Info => 3,
            _ => 4,
        };
        (self.severity, order)
    }

    pub fn with(mut self, fixes: impl IntoIterator<Item = Fix>) -> Self {
        self.fixes.extend(fixes);
        self
    }

    /// Declares that the replicas of these brokers are out of sync or offline because of this finding.
    pub fn causing(self, brokers: impl IntoIterator<Item = BrokerId>) -> Self {
        self.explaining(brokers.into_iter().map(Part::Replicas))
    }

    pub fn explaining(mut self, parts: impl IntoIterator<Item = Part>) -> Self {
        self.explains.extend(parts);
        self
    }

    /// Makes this an effect of any finding that explains one of the parts.
    pub fn due_to(mut self, parts: impl IntoIterator<Item = Part>) -> Self {
        self.due_to.extend(parts);
        self
    }

    /// Ends the remedy with a step that loses records.
    pub fn or_at_a_loss(mut self, step: String) -> Self {
        self.remedy += &format!(" {step}");
        self.last_resort = Some(step);
        self
    }
}
