//! Names what a source has beside its topics, which a mirror doesn't copy.

use std::time::Duration;

use loggos_client::{Admin, ClientError, Cluster};
use loggos_dial::timeout;
use loggos_protocol::acl::{AclFilter, Operation};
use loggos_protocol::internal::ORIGINS_GROUP;
use loggos_protocol::kafka::ErrorCode;

use crate::groups::Groups;
use crate::permissions::if_permitted;
use crate::spec::Spec;

/// The mirror's exit waits for this, so it is short.
const TIMEOUT: Duration = Duration::from_secs(5);

pub async fn warn(source: &str, spec: &Spec) {
    let cluster = Cluster::with_security(spec.from.cluster.clone(), spec.from.security.clone());
    let admin = Admin::new(cluster.clone());
    let groups = Groups::of(&cluster);
    let all = AclFilter::default();

    let lookups = async {
        // The session reports a source that can't be reached.
        cluster.refresh_all().await.ok()?;
        Some(tokio::join!(
            if_permitted(&cluster, Operation::Describe, admin.describe_acls(&all)),
            if_permitted(&cluster, Operation::Describe, admin.list_users()),
            if_permitted(&cluster, Operation::DescribeConfigs, admin.describe_quotas()),
            groups.list()
        ))
    };
    let Ok(Some((acls, users, quotas, groups))) = timeout(TIMEOUT, lookups).await else { return };

    let found = [
        describe("ACLs", acls.map(|acls| acls.len())),
        describe("SCRAM users", users.map(|users| users.len())),
        describe("quotas", quotas.map(|quotas| quotas.len())),
    ];
    let found = Vec::from_iter(found.into_iter().flatten());
    if !found.is_empty() {
        tracing::warn!(source, "left behind: {}; `loggos migrate` copies those too", found.join(", "));
    }

    let names = groups.unwrap_or_default();
    // The session names those that `--groups` matches, also if they are created later.
    let is_selected = |group: &str| spec.groups.as_ref().is_some_and(|pattern| pattern.is_match(group));
    for group in names.share_groups.iter().filter(|group| !is_selected(group)) {
        tracing::warn!(source, "{}", share_group(group));
    }

    let groups = names.consumer_groups.iter().filter(|group| !group.starts_with(ORIGINS_GROUP)).count();
    if groups > 0 && spec.groups.is_none() {
        tracing::warn!(
            source,
            "left behind: the offsets of consumer groups ({groups}); --groups copies them"
        );
    }
}

/// Says that the source's schemas are not copied, so that the ids in the copies mean nothing in the target.
pub fn schemas(which: &str) -> String {
    format!(
        "left behind: {which}; decode the copies with the source's registry (--schema-registry), or mirror \
         _schemas without a prefix if the target registers no schemas"
    )
}

/// Says that a share group is not copied, and what that means for its workers.
pub fn share_group(group: &str) -> String {
    format!(
        "left behind: share group {group}; its workers would skip the waiting jobs in the target, so set their \
         start there with `loggos group reset-offsets {group} --share`"
    )
}

fn describe(what: &str, count: Result<usize, ClientError>) -> Option<String> {
    match count {
        Ok(0) | Err(ClientError::Unsupported { .. }) => None,
        Ok(count) => Some(format!("{what} ({count})")),
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => None,
        Err(_) => Some(format!("any {what} (they can't be listed)")),
    }
}
