//! `loggos registry user create, list, delete`: the users of the coordinator's port.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use loggos_protocol::ids::GroupId;
use loggos_protocol::registry::path;
use loggos_protocol::registry::policy_path::{self, FORMER_REGISTRY_USERS, REGISTRY_USERS};
use loggos_runtime::private_file::write_private;
use loggos_runtime::terminal;
use loggos_trust::client::properties::escape;
use loggos_trust::password::Password;
use loggos_trust::{Authority, IssuedCertificate, RegistryUser};

use crate::security::cluster::{SecuredCluster, Target};
use crate::{Failure, table};

/// The subcommands of `loggos registry user`.
#[derive(Subcommand)]
pub enum Command {
    /// Create a user that is confined to some subtrees, and write the files that its client needs
    Create(Box<Create>),
    /// List the users and their subtrees
    List(Target),
    /// Delete a user, and end its connections and sessions. Its persistent nodes stay
    Delete {
        /// The user's name
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

/// Options of `create`.
#[derive(Args)]
#[command(group = ArgGroup::new("grants").required(true).multiple(true))]
pub struct Create {
    /// The user's name
    name: String,
    /// A subtree that it may read and change; created if absent
    #[arg(long, group = "grants", value_parser = subtree)]
    path: Vec<String>,
    /// A subtree that it may read
    #[arg(long, group = "grants", value_name = "PATH", value_parser = subtree)]
    read: Vec<String>,
    /// A member-run consumer group that it may join
    #[arg(long, group = "grants")]
    group: Vec<String>,
    /// Log in with a certificate, valid for a year, instead of a password
    #[arg(long)]
    certificate: bool,
    /// Use the password in this file instead of a random one, so that existing digest ACLs keep matching
    #[arg(long, value_name = "FILE", conflicts_with = "certificate")]
    password_file: Option<PathBuf>,
    /// The directory for the client's files [default: NAME-registry]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Replace an existing user and its files. Its old password or certificate stops working
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    target: Target,
}

fn subtree(text: &str) -> Result<String, &'static str> {
    let path = text.trim_suffix('/');
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('*');
    match path.strip_prefix('/') {
        _ if text == "/" => Ok(text.to_owned()),
        Some(names) if names.split('/').all(is_name) => Ok(path.to_owned()),
        _ => Err("give an absolute path without wildcards, such as /solr; it includes all nodes below it"),
    }
}

pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(options) => create(&connect(&options.target).await?, &options).await,
        Command::List(target) => list(&connect(&target).await?).await,
        Command::Delete { name, target } => delete(&connect(&target).await?, &name).await,
    }
}

async fn connect(target: &Target) -> Result<SecuredCluster, Failure> {
    let cluster = target.connect().await?;
    if cluster.registry.session().is_external() {
        return Err(Failure::Usage("an external ZooKeeper has its own users".to_owned()));
    }
    Ok(cluster)
}

fn node_of(name: &str) -> Result<String, Failure> {
    policy_path::registry_user(name)
        .ok_or_else(|| Failure::Usage("a user's name is not empty, and has no / or :".to_owned()))
}

async fn find(cluster: &SecuredCluster, node: &str) -> Result<Option<RegistryUser>, Failure> {
    let found = cluster.registry.session().get_latest(node).await.map_err(Failure::failed)?;
    Ok(found.and_then(|found| RegistryUser::open(&found.data, &cluster.policy.secret, node)))
}

/// Keeps the unmarked certificate of a user that is being removed from ever counting as a Kafka user's.
/// Older versions issued such certificates, which don't say that they are a registry user's.
async fn retire_certificate(cluster: &SecuredCluster, name: &str) -> Result<(), Failure> {
    let Some(since) = find(cluster, &node_of(name)?).await?.and_then(|user| user.unmarked_since()) else {
        return Ok(());
    };

    let path = format!("{FORMER_REGISTRY_USERS}/{name}");
    let session = cluster.registry.session();
    session.create_path(&path).await.map_err(Failure::failed)?;
    session.set(&path, since.to_string().as_bytes(), None).await.map(drop).map_err(Failure::failed)
}

async fn create(cluster: &SecuredCluster, options: &Create) -> Result<(), Failure> {
    let name = &options.name;
    let node = node_of(&options.name)?;
    let session = cluster.registry.session();
    let dir =
        std::path::absolute(options.output.clone().unwrap_or_else(|| format!("{name}-registry").into()))?;
    let has_files = dir.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    if !options.replace && (has_files || find(cluster, &node).await?.is_some()) {
        return Err(Failure::failed(format!(
            "the user {name} exists, or {} is not empty; --replace overwrites them",
            dir.display()
        )));
    }

    let mut user = options.user();
    let authority = cluster.credentials.authority();
    let login = if let Some(password) = options.password()? {
        user.set_password(name, password.expose());
        Login::Password(password)
    } else {
        user.not_before = fresh_second().await;
        let issued = authority.issue_registry_client(name).map_err(Failure::failed)?;
        // Only a recorded certificate outlives a replacement of the cluster secret.
        cluster.registry.record_certificate(issued.leaf()).await.map_err(Failure::failed)?;
        Login::Certificate(issued)
    };

    for path in options.path.iter().map(String::as_str).filter(|path| *path != "/").chain([node.as_str()]) {
        session.create_path(path).await.map_err(|error| Failure::failed(format!("{path}: {error}")))?;
    }

    // The files come first: a user whose password was never saved is of no use.
    write_files(&dir, name, &login, authority)
        .map_err(|error| Failure::failed(format!("{}: {error}", dir.display())))?;

    retire_certificate(cluster, name).await?;
    session.set(&node, &user.seal(&cluster.policy.secret, &node), None).await.map_err(Failure::failed)?;
    Ok(writeln!(
        terminal::unescaped_stdout(),
        "created the registry user {name}; its client's files are in {}",
        dir.display()
    )?)
}

enum Login {
    Password(Password),
    Certificate(IssuedCertificate),
}

/// Waits for the next second and returns it. Certificates count in seconds, and an earlier one of the same
/// name must not pass.
async fn fresh_second() -> i64 {
    let now = || loggos_registry::clock::now().raw();
    let next = now() / 1000 + 1;
    while now() < next * 1000 {
        let wait_ms = (next * 1000 - now()).clamp(1, 1000).unsigned_abs();
        tokio::time::sleep(std::time::Duration::from_millis(wait_ms)).await;
    }
    next
}

impl Create {
    /// The user with its subtrees, and no way to log in yet.
    fn user(&self) -> RegistryUser {
        let groups = self.group.iter().map(|group| path::group(&GroupId::from(group.as_str())));
        let metadata = (!self.group.is_empty()).then(|| "/brokers".to_owned());
        RegistryUser {
            read: self.read.iter().cloned().chain(metadata).collect(),
            write: self.path.iter().cloned().chain(groups).collect(),
            password_hash: None,
            not_before: i64::MAX,
            is_certificate_marked: true,
        }
    }

    fn password(&self) -> Result<Option<Password>, Failure> {
        let Some(path) = &self.password_file else { return Ok((!self.certificate).then(Password::generate)) };

        let invalid = |why: String| Failure::Usage(format!("--password-file: {}: {why}", path.display()));
        let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let text = loggos_trust::text::decode(&bytes).map_err(|error| invalid(error.to_string()))?;

        let line = text.trim_end_matches(['\r', '\n']);
        if line.is_empty() || line.contains('\n') {
            return Err(invalid("it must have one line".to_owned()));
        }
        Ok(Some(line.into()))
    }
}

/// Writes `client.properties`, `ca.pem`, and either `jaas.conf` or `client.pem`.
fn write_files(dir: &Path, name: &str, login: &Login, authority: &Authority) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let write = |file: &str, text: &str| {
        let path = dir.join(file);
        write_private(&path, text.as_bytes()).map(|()| escape(&path.to_string_lossy()))
    };

    let login = match login {
        Login::Password(password) => {
            let password = password.expose();
            let [user, secret] = [name, password].map(|text| text.replace('\\', r"\\").replace('"', "\\\""));
            let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
            write(
                "jaas.conf",
                &format!("Client {{\n  {module} required username=\"{user}\" password=\"{secret}\";\n}};\n"),
            )?;
            // Java's client rejects DIGEST-MD5 in its FIPS mode, which is the default in 3.9.5.
            format!(
                "zookeeper.fips-mode=false\ndigest.username={}\ndigest.password={}",
                escape(name),
                escape(password)
            )
        }
        Login::Certificate(issued) => {
            let key_store = write("client.pem", &format!("{}{}", issued.key_pem, issued.chain_pem))?;
            format!("zookeeper.ssl.keyStore.location={key_store}")
        }
    };

    let trust_store = write("ca.pem", authority.pem())?;
    let properties = format!(
        "zookeeper.client.secure=true\nzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty\n\
         zookeeper.ssl.trustStore.location={trust_store}\n{login}\n"
    );
    write("client.properties", &properties).map(drop)
}

async fn list(cluster: &SecuredCluster) -> Result<(), Failure> {
    let mut rows = vec![["USER", "LOGIN", "WRITES", "READS"].map(str::to_owned)];
    for name in cluster.registry.session().children(REGISTRY_USERS).await.map_err(Failure::failed)? {
        let Some(user) = find(cluster, &format!("{REGISTRY_USERS}/{name}")).await? else { continue };
        let login = if user.password_hash.is_some() { "password" } else { "certificate" };
        rows.push([name, login.to_owned(), user.write.join(","), user.read.join(",")]);
    }
    Ok(table::print(&mut terminal::unescaped_stdout(), &rows)?)
}

async fn delete(cluster: &SecuredCluster, name: &str) -> Result<(), Failure> {
    let node = node_of(name)?;
    let session = cluster.registry.session();
    if session.get_latest(&node).await.map_err(Failure::failed)?.is_none() {
        return Err(Failure::failed(format!("there is no registry user {name}")));
    }

    // The certificate is retired first, since that reads the user's node.
    retire_certificate(cluster, name).await?;
    session.delete(&node).await.map_err(Failure::failed)?;
    Ok(writeln!(terminal::unescaped_stdout(), "deleted the registry user {name}")?)
}
