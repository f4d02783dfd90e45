//! The health of a broker's disk. It travels as JSON in a tagged field of DescribeLogDirs, and only to
//! clients that put the same tag into their request. Apache Kafka ignores the tag.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ErrorCode;
use super::PrivateTag;
use super::messages::DescribeLogDirsRequest;
use super::messages::describe_log_dirs_response::DescribeLogDirsResult;

/// The tag, in the request and in each result of the response.
pub const HEALTH_TAG: i32 = PrivateTag::DiskHealth as i32;

/// The state of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DiskState {
    /// It works.
    #[default]
    Healthy,
    /// A write has taken long lately. The broker keeps its roles, and takes none from a hung one.
    Slow,
    /// A write does not return.
    Hung,
    /// It has no space.
    Full,
    /// A write or sync has failed.
    Failed,
}

impl DiskState {
    /// Whether its broker steps aside.
    pub const fn is_sick(self) -> bool {
        matches!(self, Self::Hung | Self::Full | Self::Failed)
    }

    /// The state's name in metrics and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Slow => "slow",
            Self::Hung => "hung",
            Self::Full => "full",
            Self::Failed => "failed",
        }
    }
}

/// A disk's state, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskHealth {
    /// The state.
    pub state: DiskState,
    /// What went wrong; empty on a healthy disk. It may name a topic's file.
    pub cause: String,
}

impl DiskHealth {
    /// A request for all partitions and the disk's health.
    pub fn request() -> DescribeLogDirsRequest {
        let request = DescribeLogDirsRequest::default().with_topics(None);
        request.with_unknown_tagged_field(HEALTH_TAG, bytes::Bytes::new())
    }

    /// The tagged field's value.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The health of a log directory. A broker that doesn't know the tag only reports whether it is offline.
    pub fn of(dir: &DescribeLogDirsResult) -> Self {
        let tagged = dir.unknown_tagged_fields.get(&HEALTH_TAG);
        if let Some(bytes) = tagged
            && let Ok(health) = serde_json::from_slice::<Self>(bytes)
        {
            return health;
        }

        if ErrorCode::new(dir.error_code).is_none() {
            return Self::default();
        }
        Self { state: DiskState::Failed, cause: "a log directory is offline".to_owned() }
    }
}

/// Groups a broker's log directories by their file system, whose space counts only once. A directory whose
/// tagged field names no `device` stands alone, as does one to which a quota gives another size.
pub fn by_file_system(dirs: &[DescribeLogDirsResult]) -> Vec<Vec<&DescribeLogDirsResult>> {
    let identify = |dir: &DescribeLogDirsResult| {
        let tagged: serde_json::Value =
            serde_json::from_slice(dir.unknown_tagged_fields.get(&HEALTH_TAG)?).ok()?;
        Some((tagged.get("device")?.as_u64()?, dir.total_bytes))
    };

    let mut groups = Vec::new();
    let mut shared = BTreeMap::<_, Vec<_>>::new();
    for dir in dirs {
        match identify(dir) {
            Some(file_system) => shared.entry(file_system).or_default().push(dir),
            None => groups.push(vec![dir]),
        }
    }
    groups.extend(shared.into_values());
    groups
}
