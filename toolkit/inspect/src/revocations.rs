//! The dead letters that outlast a revoked Write.
//!
//! Brokers write dead letters with their own rights, and check Write only when a group's config names the
//! topic. Stopping the letters would stall the queue, so a command that revokes Write names those groups.

use std::collections::BTreeSet;

use loggos_boxed::boxed;
use loggos_client::{Admin, ClientError, ErrorCode};
use loggos_protocol::acl::{
    ANY_USER, Acl, AclFilter, Operation, Permission, Resource, ResourceType, WILDCARD,
};
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::GROUP_RESOURCE;
use loggos_protocol::kafka::messages::ListConfigResourcesRequest;
use loggos_protocol::printable::shell_word;
use loggos_runtime::described_configs::DescribedConfigs;

use crate::model::config::DEAD_LETTER_TOPIC;

/// A note for each group whose dead letters still go to a topic that its users may no longer write.
/// `revoking` has the allowing ACLs that were just deleted, or the denials that were just created.
#[boxed]
pub async fn notes_on_dead_letters(admin: &Admin, revoking: &[Acl]) -> Vec<String> {
    let concerns_writes =
        |acl: &Acl| acl.pattern.resource_type == ResourceType::Topic && covers(acl, Operation::Write);
    if !revoking.iter().any(concerns_writes) {
        return Vec::new();
    }

    notes(admin, revoking).await.unwrap_or_else(|error| {
        vec![format!(
            "dead letters still go to a topic that a group's {DEAD_LETTER_TOPIC} names, and such groups can't \
             be listed: {error}"
        )]
    })
}

async fn notes(admin: &Admin, revoking: &[Acl]) -> Result<Vec<String>, ClientError> {
    let groups = groups_with_configs(admin).await?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let current = admin.describe_acls(&AclFilter::default()).await?;
    let revocation = Revocation { revoking, current: &current };

    let mut notes = Vec::new();
    for group in groups {
        let name = shell_word(group.as_str());
        let note = match admin.describe_group_configs(&group).await {
            Ok(configs) => {
                let topic = configs.value(DEAD_LETTER_TOPIC).unwrap_or_default().trim();
                if topic.is_empty() || !revocation.concerns(group.as_str(), topic) {
                    continue;
                }
                format!(
                    "the dead letters of group {name} still go to topic {topic}, since brokers write them. \
                     `loggos group configure {name} --dead-letter=TOPIC` sends them elsewhere, and `loggos \
                     group configure {name} --unset {DEAD_LETTER_TOPIC}` discards them"
                )
            }
            Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                format!("the dead letters of group {name} may still go to such a topic: {error}")
            }
            Err(error) => return Err(error),
        };
        notes.push(note);
    }
    Ok(notes)
}

/// The groups that have configs, also those that have never run.
async fn groups_with_configs(admin: &Admin) -> Result<Vec<GroupId>, ClientError> {
    let cluster = admin.cluster();
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![GROUP_RESOURCE]);
    let response = match cluster.any().await?.call(&request, cluster.config().request_timeout).await {
        // A Kafka that is too old for this request has no dead letters either.
        Err(ClientError::Unsupported { .. }) => return Ok(Vec::new()),
        response => response?,
    };

    ErrorCode::new(response.error_code).ok().map_err(|code| {
        ClientError::refused("listing groups", code).needing(Operation::DescribeConfigs, Resource::CLUSTER)
    })?;
    Ok(response.config_resources.iter().map(|one| GroupId::new(one.resource_name.as_str())).collect())
}

/// A change of ACLs that takes rights away. Pure.
struct Revocation<'a> {
    revoking: &'a [Acl],
    /// All ACLs after the change.
    current: &'a [Acl],
}

impl Revocation<'_> {
    /// Whether the change has taken Write on the dead-letter `topic` from a user of `group`. Nothing records
    /// who has named the topic, so the group's users are those whom ACLs let consume or configure it.
    fn concerns(&self, group: &str, topic: &str) -> bool {
        let topic = Resource::topic(topic);
        let revoked = self.revoking.iter().filter(|acl| decides(acl, Operation::Write, topic));
        let revoked = BTreeSet::from_iter(revoked.map(|acl| acl.entry.principal.as_str()));
        let has_lost = |principal: &str| {
            (revoked.contains(principal) || revoked.contains(ANY_USER)) && !self.may_write(principal, topic)
        };

        let grants = Vec::from_iter(self.current.iter().chain(self.revoking).filter(|acl| {
            let mut uses = [Operation::Read, Operation::AlterConfigs].into_iter();
            acl.entry.permission == Permission::Allow
                && uses.any(|operation| decides(acl, operation, Resource::group(group)))
        }));
        if grants.iter().any(|acl| has_lost(&acl.entry.principal)) {
            return true;
        }

        // The rights on the group may have been revoked earlier. Then the group counts unless it belongs to
        // another user who may write. A right on all groups, as an administrator has, shows no owner.
        let has_other_owner = grants
            .iter()
            .any(|acl| acl.pattern.name != WILDCARD && self.may_write(&acl.entry.principal, topic));
        !has_other_owner && revoked.iter().any(|principal| has_lost(principal))
    }

    /// Whether an ACL allows Write from some host, and no ACL denies it from any.
    fn may_write(&self, principal: &str, topic: Resource<'_>) -> bool {
        let has = |permission| {
            self.current.iter().any(|acl| {
                acl.entry.permission == permission
                    && [principal, ANY_USER].contains(&acl.entry.principal.as_str())
                    && decides(acl, Operation::Write, topic)
            })
        };
        has(Permission::Allow) && !has(Permission::Deny)
    }
}

fn covers(acl: &Acl, operation: Operation) -> bool {
    [Operation::All, operation].contains(&acl.entry.operation)
}

fn decides(acl: &Acl, operation: Operation, resource: Resource<'_>) -> bool {
    acl.pattern.resource_type == resource.resource_type
        && acl.pattern.matches(resource.name)
        && covers(acl, operation)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::ResourcePattern;

    use super::*;

    /// ACLs such as `allow shop write topic dlq`, separated by commas.
    fn acls(text: &str) -> Vec<Acl> {
        let acl = |rule: &str| {
            let words = Vec::from_iter(rule.split_whitespace());
            let pattern = ResourcePattern::parse(words[3].parse().unwrap(), words[4]);
            let mut acl = Acl::allow(&format!("User:{}", words[1]), words[2].parse().unwrap(), pattern);
            acl.entry.permission = words[0].parse().unwrap();
            acl
        };
        text.split_terminator(',').map(acl).collect()
    }

    #[test]
    fn only_the_groups_of_a_user_who_has_lost_write_are_concerned() {
        let others = "allow root all group *, allow root all topic *, allow pay read group pay, \
                      allow pay write topic dlq";
        for (revoking, own, expected) in [
            ("allow shop write topic dlq", "allow shop read group shop", "shop"),
            ("allow shop all topic d*", "", "shop"),
            ("deny shop write topic *", "allow shop write topic dlq, deny shop write topic *", "shop"),
            ("deny * write topic dlq", "allow shop read group shop, deny * write topic dlq", "shop pay"),
            ("allow * write topic dlq", "allow shop read group shop", "shop"),
            ("allow shop write topic dlq", "allow shop read group shop, allow shop write topic d*", ""),
            ("allow shop write topic other", "allow shop read group shop", ""),
            ("allow shop read topic dlq", "allow shop read group shop", ""),
        ] {
            let revocation =
                Revocation { revoking: &acls(revoking), current: &acls(&format!("{others},{own}")) };
            let concerned = ["shop", "pay"].into_iter().filter(|group| revocation.concerns(group, "dlq"));
            assert_eq!(Vec::from_iter(concerned).join(" "), expected, "{revoking} with {own}");
        }
    }
}
