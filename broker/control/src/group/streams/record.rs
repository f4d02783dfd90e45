//! The registry's record of a streams group's member.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::assignor::{TaskId, TaskRole};

/// A task that a member was given and has not yet reported as released.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct HeldTask {
    pub role: TaskRole,
    /// The member epoch in which the member got the task in this role.
    pub since: i32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoking: bool,
}

/// The stored fields that only members of a streams group have. The target assignment isn't stored: the next
/// coordinator derives it from what the members hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamsPart {
    /// The member epoch; `LEAVING_STATIC` (-2) while a static member has left temporarily.
    pub(super) epoch: i32,
    /// The member's epoch before the current one. A heartbeat may still carry this epoch if the response with
    /// the new epoch was lost.
    pub(super) previous_epoch: i32,
    pub(super) topology_epoch: i32,
    /// The process id of the application instance. All threads of an instance share a state directory.
    pub(super) process: String,
    pub(super) rack: Option<String>,
    pub(super) endpoint: Option<(String, u16)>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) held: BTreeMap<TaskId, HeldTask>,
}
