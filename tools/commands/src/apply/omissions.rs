//! What a file leaves out that its author may take for removed. Applying deletes no user, so one that was
//! taken out of the file keeps its access.

use std::collections::BTreeSet;

use loggos_client::admin::Admin;
use loggos_client::{ClientError, ErrorCode};
use loggos_protocol::acl::{Acl, Operation, Permission, Resource};

use super::declaration::Declaration;
use super::observe;

/// The most users that the warning names.
const NAMED_MAX: usize = 100;

#[derive(Default)]
pub struct Omissions {
    pub warnings: Vec<String>,
    /// Whether any is known, rather than only possible.
    pub are_found: bool,
}

impl Omissions {
    /// It never fails, because a file without users must need no right on the cluster.
    pub async fn of(declaration: &Declaration, admin: &Admin) -> Self {
        let mut omissions = Self::default();
        if *declaration == Declaration::default() {
            omissions.add("the file declares nothing, and applying it removes nothing".to_owned());
        }

        match users_with_access(admin).await {
            Ok(users) => {
                let login = admin.cluster().security().settings().sasl;
                let own_user = login.as_ref().and_then(|login| login.user());
                let undeclared = undeclared(declaration, users, own_user);
                if !undeclared.is_empty() {
                    omissions.add(describe(&undeclared));
                }
            }
            Err(error) => omissions.warnings.push(format!("could not check for undeclared users: {error}")),
        }
        omissions
    }

    fn add(&mut self, warning: String) {
        self.warnings.push(warning);
        self.are_found = true;
    }
}

/// The users that have a password or an allowing ACL.
async fn users_with_access(admin: &Admin) -> Result<BTreeSet<String>, ClientError> {
    if admin.cluster_operations().await.lacks(Operation::Describe) {
        let denial = ClientError::refused("listing users", ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        return Err(denial.needing(Operation::Describe, Resource::CLUSTER));
    }

    let mut users = BTreeSet::from_iter(admin.list_users().await?.into_keys());

    for acl in &observe::acls_if_any(admin).await? {
        if acl.entry.permission == Permission::Allow {
            users.insert(user_of(acl).to_owned());
        }
    }
    Ok(users)
}

fn user_of(acl: &Acl) -> &str {
    acl.entry.principal.trim_prefix("User:")
}

/// Those of `users` to which the file gives no access. The user who applies it is evidently meant to exist.
fn undeclared(declaration: &Declaration, mut users: BTreeSet<String>, own_user: Option<&str>) -> Vec<String> {
    for acl in &declaration.acls {
        if acl.entry.permission == Permission::Allow {
            users.remove(user_of(acl));
        }
    }
    users.retain(|user| !declaration.users.contains_key(user) && Some(user.as_str()) != own_user);
    Vec::from_iter(users)
}

fn describe(users: &[String]) -> String {
    let mut names = users[..users.len().min(NAMED_MAX)].join(", ");
    if users.len() > NAMED_MAX {
        names += &format!(" and {} more", users.len() - NAMED_MAX);
    }
    format!(
        "these users are not in the file, and keep their access until `loggos user delete` or `loggos acl \
         delete`: {names}"
    )
}

#[cfg(test)]
mod tests {
    use loggos_protocol::acl::{Operation, ResourcePattern};

    use super::super::declaration::acl;
    use super::*;

    #[test]
    fn a_user_is_undeclared_unless_the_file_gives_it_access_or_it_applies_the_file() {
        let of = |user, permission| acl(user, permission, Operation::Describe, &ResourcePattern::cluster());
        let declaration = Declaration {
            users: [("declared".to_owned(), None)].into(),
            acls: [of("allowed", Permission::Allow), of("denied", Permission::Deny)].into(),
            ..Declaration::default()
        };

        let users = BTreeSet::from(["allowed", "ci", "declared", "denied", "removed"].map(String::from));
        assert_eq!(undeclared(&declaration, users, Some("ci")), ["denied", "removed"]);
    }
}
