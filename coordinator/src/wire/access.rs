//! Which requests a client may send when the cluster's security mode is `required`, in which clients must log
//! in, and each user has subtrees to read and write. The nodes' own ACLs apply in addition. Pure.
//!
//! The server that receives a request decides this, before the request enters the replicated log. So applying
//! an entry doesn't depend on the mode, and replicas can't disagree about it.

use loggos_protocol::registry::policy_path::is_within;
use loggos_protocol::zookeeper::Request;
use loggos_protocol::zookeeper::request::SetWatches;
use loggos_trust::RegistryUser;

use crate::tree::{CONFIG, CreateKind, SessionSetting};

/// Whether a client may send this request. `user` is the user as whom the client has logged in, with the
/// subtrees that it may read and write, or `None` before a login.
pub(crate) fn permits(user: Option<&RegistryUser>, request: &Request) -> bool {
    // Every user may write a `SessionSetting`, such as the lock-delay. It is a virtual node whose value
    // belongs to the caller's own session, so the write changes nobody else's data.
    let writes = |path: &str| {
        user.is_some_and(|user| {
            SessionSetting::at(path).is_some() || user.write.iter().any(|root| is_within(path, root))
        })
    };
    // The roots of the subtrees that the user may read. Every user may also read `/zookeeper/config`, from
    // which ZooKeeper's clients learn the ensemble's members.
    let roots = || {
        user.into_iter()
            .flat_map(|user| user.read.iter().chain(&user.write).map(String::as_str).chain([CONFIG]))
    };
    let reads = |path: &str| writes(path) || roots().any(|root| is_within(path, root));

    match request {
        Request::Ping
        | Request::Auth { .. }
        | Request::Sasl { .. }
        | Request::CloseSession
        | Request::WhoAmI => true,
        _ if user.is_none() => false,

        // Every user may send these requests, because they reveal only the session's own nodes and watches,
        // or nothing at all.
        Request::Sync { .. }
        | Request::GetEphemerals { .. }
        | Request::CheckWatches { .. }
        | Request::RemoveWatches { .. } => true,
        // A sequential node gets a number appended to its name, so only the parent's path can be checked.
        Request::Create(create)
            if CreateKind::from_flags(create.flags, create.ttl_ms).is_none_or(CreateKind::is_sequential) =>
        {
            create.path.rsplit_once('/').is_some_and(|(parent, _)| writes(parent))
        }
        Request::Create(create) => writes(&create.path),
        Request::Delete { path, .. }
        | Request::DeleteContainer { path }
        | Request::SetData { path, .. }
        | Request::SetAcl { path, .. } => writes(path),
        // Also allow `exists` without a watch on the ancestors of the user's subtrees, because clients check
        // that a node's ancestors exist before they create the node.
        Request::Exists { path, watch: false } => reads(path) || roots().any(|root| is_within(root, path)),
        Request::Exists { path, .. }
        | Request::GetData { path, .. }
        | Request::GetAcl { path }
        | Request::GetChildren { path, .. }
        | Request::GetChildren2 { path, .. }
        | Request::GetAllChildrenNumber { path }
        | Request::AddWatch { path, .. }
        | Request::Check { path, .. } => reads(path),
        Request::Multi(parts) | Request::MultiRead(parts) => parts.iter().all(|part| permits(user, part)),
        Request::SetWatches(watches) | Request::SetWatches2(watches) => {
            let SetWatches { relative_zxid: _, data, exist, child, persistent, recursive } = watches;
            [data, exist, child, persistent, recursive].into_iter().flatten().all(|path| reads(path))
        }
        Request::Reconfig { .. } => writes(CONFIG),
    }
}

/// Removes from a reconnecting client's `setWatches` request the paths that its user may not read. Rejecting
/// the whole request wouldn't do: clients ignore that error, and would silently lose their other watches too.
pub(crate) fn drop_forbidden_watches(user: &RegistryUser, request: &mut Request) {
    if let Request::SetWatches(watches) | Request::SetWatches2(watches) = request {
        let SetWatches { relative_zxid: _, data, exist, child, persistent, recursive } = watches;
        for paths in [data, exist, child, persistent, recursive] {
            paths.retain(|path| permits(Some(user), &Request::GetData { path: path.clone(), watch: true }));
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::zookeeper::request::Create;

    use super::*;

    proptest::proptest! {
        #[test]
        fn a_user_creates_and_watches_only_in_its_subtrees(path in "(/(a|b|ab)){1,3}", flags in 0..4) {
            let user = RegistryUser { write: vec!["/a/a".into()], read: vec!["/b".into()], ..RegistryUser::default() };
            let created = if flags < 2 { format!("{path}/") } else { format!("{path}0000000001/") };
            let create = Request::Create(Create { op: 1, path: path.clone(), data: None, acl: vec![], flags, ttl_ms: None });
            assert!(!permits(None, &create));
            assert_eq!(permits(Some(&user), &Request::Multi(vec![create])), created.starts_with("/a/a/"));
            let is_readable = ["/a/a/", "/b/"].iter().any(|root| format!("{path}/").starts_with(root));
            let mut watches = Request::SetWatches2(SetWatches { recursive: vec![path], ..SetWatches::default() });
            assert_eq!(permits(Some(&user), &watches), is_readable);
            drop_forbidden_watches(&user, &mut watches);
            assert!(permits(Some(&user), &watches));
        }
    }
}
