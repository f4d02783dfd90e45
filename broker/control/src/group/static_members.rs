//! The rules for static members (KIP-345) that consumer groups and streams groups share. Pure.
//!
//! An instance id belongs to one member at a time. A member that leaves with `LEAVING_STATIC` keeps its
//! assignment until its session expires, and the next member with its instance id takes the assignment over.

use std::collections::BTreeMap;

use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::ErrorCode;

use super::event::{GroupRejection, unknown};

/// Each static member's current member id, by its `group.instance.id`.
pub(super) type StaticMembers = BTreeMap<String, MemberId>;

/// Checks that a request's instance id, if it has one, still belongs to the member `id`.
pub(super) fn check_instance(
    static_members: &StaticMembers,
    id: &MemberId,
    instance: Option<&str>,
) -> Result<(), GroupRejection> {
    let Some(instance) = instance else { return Ok(()) };
    if static_members.get(instance).ok_or_else(|| unknown(id))? == id {
        return Ok(());
    }
    Err((ErrorCode::FENCED_INSTANCE_ID, format!("Instance id {instance} is another member's now.")))
}

/// The old member id that a joining static member replaces, if its instance id is in use. Fails with
/// `UNRELEASED_INSTANCE_ID` if `is_present` says that the old member hasn't left.
pub(super) fn predecessor(
    static_members: &StaticMembers,
    joining: &MemberId,
    instance: Option<&str>,
    is_present: impl FnOnce(&MemberId) -> bool,
) -> Result<Option<MemberId>, GroupRejection> {
    let holder = instance.and_then(|instance| static_members.get(instance));
    let Some(old) = holder.filter(|holder| *holder != joining) else { return Ok(None) };

    if is_present(old) {
        let message = format!("Member {old} is still there under that instance id.");
        return Err((ErrorCode::UNRELEASED_INSTANCE_ID, message));
    }
    Ok(Some(old.clone()))
}

/// Frees the instance id of a member that is removed.
pub(super) fn release_instance(static_members: &mut StaticMembers, id: &MemberId, instance: Option<&str>) {
    if let Some(instance) = instance
        && static_members.get(instance) == Some(id)
    {
        static_members.remove(instance);
    }
}
