//! `loggos user create, renew, refresh, list, describe, delete`. A user is its SCRAM credentials and its
//! ACLs, as in Kafka.
//!
//! | file | job |
//! |---|---|
//! | `grants` | from `--produce` and similar flags to ACLs |
//! | `issue` | the new password or certificate |
//! | `profile`, `delivery` | the text of the client's files; writing them |
//! | `own_settings` | what a user has added to a file that is replaced |
//! | `refresh` | a new authority in files that exist |

mod delivery;
mod grants;
mod issue;
mod own_settings;
mod profile;
mod refresh;

use std::collections::BTreeMap;
use std::io::Write;

use clap::{Args, Subcommand};
use loggos_client::{Admin, ClientError, ErrorCode};
use loggos_inspect::notes_on_dead_letters;
use loggos_protocol::acl::{Acl, AclFilter, Operation, Permission, WILDCARD};
use loggos_protocol::printable;
use loggos_protocol::quota::{ClientEntity, EntityName};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::telemetry::complain;
use loggos_runtime::terminal;
use loggos_trust::password::Password;
use serde_json::{Value, json};

pub use self::grants::topic_pattern;
pub use self::issue::read_password;
use self::profile::{Format, Login, Profile};
use super::json::{self, Shown};
use super::{Failure, table};

/// The subcommands of `loggos user`.
#[derive(Subcommand)]
pub enum Command {
    /// Create a user with its ACLs, and write the file that its client needs
    Create(Box<Create>),
    /// Give a user a new password or certificate, and write its file again. The old password stops working at
    /// once
    Renew(Box<Issue>),
    /// Put the cluster's current authority into users' files, after `loggos secret rotate`. Passwords stay
    Refresh(refresh::Options),
    /// List the users that have a password, a certificate or ACLs
    List(Shown<Bootstrap>),
    /// Print a user's mechanisms and ACLs
    Describe(Shown<Named>),
    /// Delete a user: its password, its certificates and the ACLs that allow it something
    Delete(Named),
}

/// A user of a cluster.
#[derive(Args)]
pub struct Named {
    /// The user's name
    #[arg(value_parser = user_name)]
    name: String,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

/// A user, its new login, and where that goes.
#[derive(Args)]
pub struct Issue {
    #[command(flatten)]
    user: Named,
    #[command(flatten)]
    login: issue::LoginOptions,
    #[command(flatten)]
    destination: delivery::Destination,
}

/// Options of `loggos user create`.
#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    grants: grants::Grants,
    #[command(flatten)]
    issue: Issue,
}

pub fn user_name(text: &str) -> Result<String, &'static str> {
    match text.trim_prefix("User:") {
        "ANONYMOUS" | "<default>" => Err("this name is reserved"),
        name if name.is_empty()
            || name != name.trim()
            || name.contains(printable::is_control)
            || name.contains(WILDCARD) =>
        {
            Err("a name is not empty, and has no *, no control characters and no spaces at its ends")
        }
        name => Ok(name.to_owned()),
    }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(options) => create(*options).await,
        Command::Renew(options) => renew(*options).await,
        Command::Refresh(options) => refresh::run(&options).await,
        Command::List(options) => list(options).await,
        Command::Describe(options) => describe(options).await,
        Command::Delete(user) => delete(user).await,
    }
}

async fn create(Create { grants, issue: options }: Create) -> Result<(), Failure> {
    grants.check()?;
    let (cluster, access) = options.user.bootstrap.connect().await?;
    let admin = Admin::new(cluster);
    let name = &options.user.name;
    if admin.list_users().await?.contains_key(name) {
        return Err(Failure::Failed(format!(
            "User:{name} exists: `loggos user renew` gives it a new password and file, `loggos acl allow` more permissions"
        )));
    }

    let acls = grants.acls(name);
    let profile = options.login.profile(name, &acls, &admin, &access, &options.user.bootstrap).await?;
    let default_format = if grants.metrics { Format::Prometheus } else { Format::Java };
    let mut delivery = options.destination.stage(&profile, default_format)?;
    delivery.check_no_overwrite()?;

    // The credentials come last, so that an interrupted command can be repeated.
    if !acls.is_empty() {
        admin.create_acls(&acls).await?;
    }
    store_login(&admin, &profile, &User::default()).await.map_err(|error| delivery.fail(error))?;

    delivery.deliver(&grants.summary(name))?;
    issue::test_login(&profile).await;
    Ok(())
}

async fn renew(options: Issue) -> Result<(), Failure> {
    let (cluster, access) = options.user.bootstrap.connect().await?;
    let admin = Admin::new(cluster);
    let name = &options.user.name;
    let user = users(&admin).await?.remove(name).ok_or_else(|| unknown(name))?;

    let profile = options.login.profile(name, &user.acls, &admin, &access, &options.user.bootstrap).await?;
    let mut delivery = options.destination.stage(&profile, Format::Java)?;
    store_login(&admin, &profile, &user).await.map_err(|error| delivery.fail(error))?;

    let summary = match profile.login {
        Login::Password(_) => format!("User:{name} has a new password; the old one no longer works"),
        Login::Certificate { .. } => {
            format!("User:{name} has a new certificate; older ones work until they expire")
        }
        Login::OAuth { .. } => format!("User:{name} is unchanged, since its issuer keeps the secret"),
    };
    delivery.deliver(&summary)?;
    issue::test_login(&profile).await;
    Ok(())
}

async fn store_login(admin: &Admin, profile: &Profile, before: &User) -> Result<(), ClientError> {
    match &profile.login {
        Login::Password(password) => admin.set_password(&profile.user, password.expose()).await,
        // Brokers revoke a user's certificates when its credentials are deleted, so it gets random ones.
        Login::Certificate { .. } if before.mechanisms.is_empty() => {
            admin.set_password(&profile.user, Password::generate().expose()).await
        }
        Login::Certificate { .. } | Login::OAuth { .. } => Ok(()),
    }
}

/// A user's mechanisms and ACLs.
#[derive(Default)]
struct User {
    mechanisms: Vec<&'static str>,
    acls: Vec<Acl>,
}

impl User {
    fn credentials(&self) -> String {
        if self.mechanisms.is_empty() { "none".to_owned() } else { self.mechanisms.join(",") }
    }

    fn to_json(&self, name: &str) -> Value {
        let acls: Vec<String> = self.acls.iter().map(Acl::to_string).collect();
        json!({ "user": name, "mechanisms": self.mechanisms, "acls": acls })
    }
}

async fn users(admin: &Admin) -> Result<BTreeMap<String, User>, ClientError> {
    let mut users = BTreeMap::<String, User>::new();
    for (name, mechanisms) in admin.list_users().await? {
        users.entry(name).or_default().mechanisms = mechanisms;
    }

    for acl in none_without_authorizer(admin.describe_acls(&AclFilter::default()).await)? {
        if let Some(name) = acl.entry.principal.strip_prefix("User:").filter(|name| *name != WILDCARD) {
            users.entry(name.to_owned()).or_default().acls.push(acl);
        }
    }
    Ok(users)
}

fn none_without_authorizer(acls: Result<Vec<Acl>, ClientError>) -> Result<Vec<Acl>, ClientError> {
    match acls {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(Vec::new()),
        acls => acls,
    }
}

fn unknown(name: &str) -> Failure {
    Failure::Failed(format!("there is no User:{name}; `loggos user list` shows the users"))
}

async fn list(Shown { options, json }: Shown<Bootstrap>) -> Result<(), Failure> {
    let users = users(&options.admin().await?).await?;
    if json {
        return json::print(&users.iter().map(|(name, user)| user.to_json(name)).collect());
    }
    let rows = users.into_iter().map(|(name, user)| [name, user.credentials(), user.acls.len().to_string()]);
    table::show(["USER", "CREDENTIALS", "ACLS"], rows)
}

async fn describe(Shown { options: Named { name, bootstrap }, json }: Shown<Named>) -> Result<(), Failure> {
    let user = users(&bootstrap.admin().await?).await?.remove(&name).ok_or_else(|| unknown(&name))?;
    if json {
        return json::print(&user.to_json(&name));
    }

    let mut out = terminal::stdout();
    writeln!(out, "User:{name}, credentials: {}", user.credentials())?;
    Ok(user.acls.iter().try_for_each(|acl| writeln!(out, "  {acl}"))?)
}

async fn delete(Named { name, bootstrap }: Named) -> Result<(), Failure> {
    let admin = bootstrap.admin().await?;
    // The credentials go first: if the command is interrupted, the login has ended, and a second run deletes
    // the ACLs.
    let had_credentials = admin.delete_user(&name).await?;

    // A token or a foreign certificate may still carry the name, so ACLs that deny it something stay.
    let allowing =
        AclFilter { permission: Some(Permission::Allow), ..AclFilter::principal(&format!("User:{name}")) };
    let acls = none_without_authorizer(admin.delete_acls(&[allowing]).await)?;

    if !had_credentials && acls.is_empty() {
        return Err(unknown(&name));
    }
    writeln!(terminal::stdout(), "deleted User:{name} and {} of its ACLs", acls.len())?;

    let mut notes = notes_on_dead_letters(&admin, &acls).await;
    notes.extend(notes_on_quotas(&admin, &name).await);
    for note in notes {
        complain(&note);
    }
    Ok(())
}

/// Names the quotas of a deleted user. They stay, since a token or a foreign certificate may still carry the
/// name, and so they also apply to the next user of that name.
async fn notes_on_quotas(admin: &Admin, name: &str) -> Vec<String> {
    let unknown = |why: String| vec![format!("any quota of User:{name} stays, and can't be listed: {why}")];
    if admin.cluster_operations().await.lacks(Operation::DescribeConfigs) {
        return unknown("this user may not describe-configs cluster".to_owned());
    }
    let quotas = match admin.describe_quotas().await {
        Ok(quotas) => quotas,
        Err(error) => return unknown(error.to_string()),
    };

    let own = EntityName::new(Some(name));
    let mut notes = Vec::new();
    for (entity, limits) in &quotas {
        let client_flag = match entity {
            ClientEntity::User(user) if *user == own => String::new(),
            ClientEntity::UserClient(user, client) if *user == own => {
                let id = if let EntityName::Named(id) = client { id.as_str() } else { WILDCARD };
                format!(" --client-id {}", printable::shell_word(id))
            }
            _ => continue,
        };

        let keys = Vec::from_iter(limits.keys().map(|quota| quota.key())).join(", ");
        let command = format!("loggos quota delete {}{client_flag}", printable::shell_word(name));
        notes.push(format!(
            "the quota of {entity} stays ({keys}), also for a new user of that name; `{command}` removes it"
        ));
    }
    notes
}
