//! The users that have a password or an ACL, and the ACLs.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use loggos_client::ClientError;
use loggos_inspect::Severity;
use loggos_protocol::acl::{Acl, AclFilter, Permission, WILDCARD};
use maud::{Html, html};
use serde::Serialize;
use serde_json::json;

use crate::layout;
use crate::request::{Request, Result, require};
use crate::widgets::Column::{Number, Text};
use crate::widgets::{self, Paging, badge, known};

/// How long the page waits for each of its two lists.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct User {
    principal: String,
    /// The SASL mechanisms for which the user has a password.
    mechanisms: Option<Vec<&'static str>>,
    acls: Option<usize>,
}

/// The result of a request. A failure is added to `missing`.
async fn fetch<T>(
    what: &str,
    missing: &mut Vec<String>,
    call: impl Future<Output = std::result::Result<T, ClientError>>,
) -> Option<T> {
    let why = match tokio::time::timeout(TIMEOUT, call).await {
        Ok(Ok(found)) => return Some(found),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no broker responds".to_owned(),
    };
    missing.push(format!("the {what} are unknown: {why}"));
    None
}

/// Everybody who is named in either list.
fn users(passwords: Option<&BTreeMap<String, Vec<&'static str>>>, acls: Option<&[Acl]>) -> Vec<User> {
    let mut found: BTreeMap<String, (Vec<&'static str>, usize)> = BTreeMap::new();
    for (name, mechanisms) in passwords.into_iter().flatten() {
        found.entry(format!("User:{name}")).or_default().0.clone_from(mechanisms);
    }
    for acl in acls.into_iter().flatten() {
        found.entry(acl.entry.principal.clone()).or_default().1 += 1;
    }

    let user = |(principal, (mechanisms, count))| User {
        principal,
        mechanisms: passwords.and(Some(mechanisms)),
        acls: acls.and(Some(count)),
    };
    found.into_iter().map(user).collect()
}

pub async fn list(request: &Request) -> Result<Response> {
    require(request.user.may_describe_cluster, "users and ACLs need the permission Describe on the cluster")?;

    let admin = request.admin()?;
    let mut missing = Vec::new();
    let passwords = fetch("users", &mut missing, admin.list_users()).await;
    let acls = fetch("ACLs", &mut missing, admin.describe_acls(&AclFilter::default())).await;

    let mut users = users(passwords.as_ref(), acls.as_deref());
    users.retain(|user| request.selects(&user.principal));
    let knows_acls = acls.is_some();
    let mut acls = acls.unwrap_or_default();
    acls.retain(|acl| request.selects(&acl.to_string()));
    acls.sort_by(|a, b| a.entry.principal.cmp(&b.entry.principal));

    let total = missing.is_empty().then_some(users.len());
    let paging = Paging::new(request, "page", users.len())?;
    let acl_paging = Paging::new(request, "acls_page", acls.len())?;
    let users = &users[paging.rows];
    let shown_acls = &acls[acl_paging.rows];

    if request.is_api {
        let acl = |Acl { pattern, entry }: &Acl| {
            json!({
                "principal": entry.principal, "permission": entry.permission.word(), "operation": entry.operation.word(),
                "resource_type": pattern.resource_type.word(), "name": pattern.name,
                "pattern_type": pattern.pattern_type.word(), "host": entry.host,
            })
        };
        let acls = knows_acls.then(|| Vec::from_iter(shown_acls.iter().map(acl)));
        return Ok(layout::api(request, json!({ "users": users, "total": total, "acls": acls }), &missing));
    }

    let body = html! {
        (widgets::list_heading(request, "Users", total))
        p.muted {
            "Those with a password or an ACL. Super users need no ACL, and an open cluster may not enforce any. "
            "Change them with " code { "loggos user" } " and " code { "loggos acl" } "; "
            code { "loggos why" } " explains a denial."
        }
        (widgets::list(total.is_some() || !users.is_empty(), user_table(request, users)))
        (paging.links)
        h2 { "ACLs " small { (known(knows_acls.then_some(acls.len()))) } }
        (widgets::list(knows_acls, acl_table(request, shown_acls)))
        (acl_paging.links)
    };
    Ok(layout::live(request, "Users", &missing, body))
}

fn user_table(request: &Request, users: &[User]) -> Html {
    let filtered = request.link.without("page").without("acls_page");
    let rows = html! {
        @for user in users {
            tr {
                td.name { a href=(filtered.with("q", &user.principal)) { (user.principal) } }
                td.n { (known(user.acls)) }
                td.name {
                    @if user.mechanisms.as_ref().is_some_and(Vec::is_empty) { i { "none" } }
                    (known(user.mechanisms.as_ref().map(|names| names.join(", "))))
                }
            }
        }
    };
    widgets::table(request, &[Text("Principal"), Number("ACLs"), Text("Password")], rows)
}

fn acl_table(request: &Request, acls: &[Acl]) -> Html {
    let rows = html! {
        @for Acl { pattern, entry } in acls {
            tr {
                td.name { (entry.principal) }
                td {
                    @if entry.permission == Permission::Deny { (badge(Severity::Critical, "deny")) }
                    (entry.operation.word())
                }
                td.name { (pattern) }
                td { @if entry.host == WILDCARD { i { "any" } } @else { (entry.host) } }
            }
        }
    };
    widgets::table(request, &[Text("Principal"), Text("Operation"), Text("Resource"), Text("Host")], rows)
}
