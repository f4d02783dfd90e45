//! A cluster as the holder of its secret sees it: its policy, and the servers that follow it.

use std::cmp::Ordering;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use loggos_protocol::registry::policy_path::POLICY;
use loggos_registry::{Registry, RegistryError, RegistrySecurity, SessionOptions, Znode};
use loggos_runtime::credentials::{self, Access};
use loggos_runtime::exit::Failure;
use loggos_runtime::telemetry::complain;
use loggos_trust::{Credentials, Mode, Policy, Recipient, Trust, TrustOptions};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the servers may take to apply a policy.
const APPLY_DEADLINE: Duration = Duration::from_secs(60);
const APPLY_POLL: Duration = Duration::from_millis(200);

const NO_SECRET: &str =
    "has no cluster secret yet; if that lasts, restart it with this version (a broker alone with --secret)";

/// The server whose secret a command uses.
#[derive(Args)]
pub struct Target {
    /// The data directory of a running server. Without it, $LOGGOS_DATA_DIR, ./loggos-data and
    /// /var/lib/loggos are tried
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// An external ZooKeeper, as the brokers name it
    #[arg(long, env = "LOGGOS_COORDINATOR", value_name = "HOST:PORT,…[/CHROOT]")]
    coordinator: Option<String>,

    /// TLS and login for that ZooKeeper
    #[arg(long, env = "LOGGOS_COORDINATOR_CONFIG", value_name = "FILE", requires = "coordinator")]
    coordinator_config: Option<PathBuf>,
}

/// A cluster that has a secret, in any mode.
pub struct SecuredCluster {
    pub registry: Registry,
    /// The policy at the time of connecting.
    pub policy: Policy,
    /// The policy's node, read just before `policy`. The local server may not have applied it yet.
    node: Option<Znode>,
    pub credentials: Credentials,
    /// The local server's peer address; `None` with an external ZooKeeper.
    peer: Option<String>,
}

pub struct Server {
    pub name: String,
    /// Why it isn't at the policy's epoch.
    pub problem: Option<String>,
    /// Whether it runs with the secret, and so will catch up.
    pub follows: bool,
    /// Whether it has a later policy than the server that this command is connected to.
    pub is_ahead: bool,
    /// How it receives a replaced secret; `None` if it is too old for that, or not ready.
    pub recipient: Option<Recipient>,
    /// Whether it may have handed the secret to servers that joined while the cluster was open.
    pub shares_secret: bool,
    /// The addresses of its ZooKeeper clients without TLS or a login.
    pub unauthenticated: Vec<String>,
}

impl Target {
    /// Reads the data directory.
    pub fn read(&self) -> Result<(Credentials, Access), Failure> {
        let mut access = credentials::Credentials::of_data_dir(self.data_dir.clone()).resolve()?;
        let own = access.server.take().filter(|own| !own.secret().is_witness()).ok_or_else(|| {
            Failure::Usage(
                "found no cluster secret: run this on a server's machine, as a user who can read its --data-dir. A coordinator makes \
                 its secret when all its servers run this version; servers on loopback need `--names localhost`, and a witness has none"
                    .to_owned(),
            )
        })?;
        Ok((own, access))
    }

    /// Connects to the registry with the secret of the server that owns the data directory.
    pub async fn connect(&self) -> Result<SecuredCluster, Failure> {
        let (credentials, access) = self.read()?;
        let (address, peer) = match self.coordinator_config {
            Some(_) => (self.coordinator.clone(), None),
            None => (access.local_address("coordinator"), access.local_address("peer")),
        };
        let address = address.ok_or_else(|| {
            Failure::Usage("give the --data-dir of a coordination server, or for an external ZooKeeper --coordinator and --coordinator-config".to_owned())
        })?;

        // This policy only gives the connection its secret. The stored one replaces it, if there is one.
        let mut policy = Policy::initial(Mode::Open, credentials.secret().clone());
        let options =
            TrustOptions { coordinator_config: self.coordinator_config.clone(), ..TrustOptions::default() };
        let trust = Trust::open(options).map_err(Failure::failed)?;
        trust.apply(&policy).map_err(Failure::failed)?;

        let security = RegistrySecurity::for_server(&trust, false).map_err(Failure::of_settings)?;
        let registry = Registry::connect_with(&address, SessionOptions::new(SESSION_TIMEOUT, security))
            .await
            .map_err(Failure::failed)?;

        let node = registry.session().get_latest(POLICY).await.map_err(Failure::failed)?;
        if let Some(record) = registry.policy().await.map_err(Failure::failed)? {
            policy = Policy::open(&record, &policy.secret)
                .ok_or_else(|| Failure::failed("the cluster has another secret than this data directory"))?;
        }
        Ok(SecuredCluster { registry, policy, node, credentials, peer })
    }
}

impl SecuredCluster {
    /// Whether a replacement of the secret is stored that the local server has not applied.
    pub fn has_pending_replacement(&self) -> bool {
        self.node.as_ref().is_some_and(|node| Policy::is_replacement_of(&node.data, &self.policy.secret))
    }

    /// Whether a replacement that the local server has not applied lists the key that `server` announces.
    pub fn has_pending_replacement_for(&self, server: &Server) -> bool {
        let (Some(node), Some(recipient)) = (&self.node, &server.recipient) else { return false };
        Policy::is_addressed_to(&node.data, &self.policy.secret, &recipient.key)
    }

    /// All coordination servers and live brokers, compared with `policy`.
    pub async fn servers(&self, policy: &Policy) -> Result<Vec<Server>, Failure> {
        let server = |name, order: Result<Ordering, &dyn Display>, recipient| Server {
            name,
            follows: order.is_ok(),
            is_ahead: order.is_ok_and(Ordering::is_gt),
            problem: order.map_or_else(
                |why| Some(why.to_string()),
                |order| order.is_lt().then(|| "has not applied the last change yet".to_owned()),
            ),
            recipient,
            shares_secret: false,
            unauthenticated: Vec::new(),
        };

        let mut servers = Vec::new();
        if let Some(peer) = &self.peer {
            let ensemble = loggos_coordinator::security_status(peer, &policy.secret).await;
            let ensemble = ensemble.map_err(|error| {
                Failure::failed(format!("can't reach the coordinator at {peer}: {error}"))
            })?;
            for one in ensemble {
                let order = one.epoch.as_ref().map(|epoch| one.secret_order.then(epoch.cmp(&policy.epoch)));
                let compared = server(
                    format!("server {} at {}", one.server, one.address),
                    order.map_err(|error| error as &dyn Display),
                    one.recipient,
                );
                servers.push(Server {
                    shares_secret: one.epoch.is_ok() && !one.is_supplied,
                    unauthenticated: one.unauthenticated,
                    ..compared
                });
            }
        }

        for (id, epoch) in self.registry.policy_epochs().await.map_err(Failure::failed)? {
            let key = self.registry.exchange_key(id).await.map_err(Failure::failed)?;
            let order = epoch.map(|epoch| epoch.cmp(&policy.epoch)).ok_or(&NO_SECRET as &dyn Display);
            servers.push(server(
                format!("broker {id}"),
                order,
                key.map(|key| Recipient { key, is_witness: false }),
            ));
        }
        Ok(servers)
    }

    /// The servers; fails if one isn't ready, because a change would lock it out.
    pub async fn ready_servers(&self, force: bool) -> Result<Vec<Server>, Failure> {
        let servers = self.servers(&self.policy).await?;
        match problems(&servers) {
            problems if problems.is_empty() || force => Ok(servers),
            problems => Err(Failure::failed(format!(
                "nothing is changed, since not all servers are ready (--force goes on without them):{problems}"
            ))),
        }
    }

    /// Stores the next policy, and waits for every server that can follow it.
    pub async fn change(&self, policy: Policy) -> Result<(), Failure> {
        self.change_for(policy, &[]).await
    }

    /// Stores the next policy, and waits for every server that can follow it. If the policy replaces the
    /// secret, only `recipients` learn the new one.
    pub async fn change_for(&self, policy: Policy, recipients: &[Recipient]) -> Result<(), Failure> {
        // Only another replacement may overwrite a pending one: if its recipients have restarted before
        // applying it, nobody can open it any more.
        if self.has_pending_replacement() && !policy.secret.is_replacing() {
            return Err(Failure::failed(
                "the secret is being replaced; if that was interrupted, run `loggos secret replace --yes`",
            ));
        }

        // The write fails if the node has changed since `connect`, so it undoes no change made meanwhile.
        let policy = Policy { epoch: self.policy.epoch + 1, ..policy };
        self.registry
            .compare_and_set_policy(self.node.as_ref(), &self.policy, &policy, recipients)
            .await
            .map_err(|error| match error {
                RegistryError::Conflict => {
                    Failure::failed("another command is changing the security settings; try again")
                }
                error => {
                    Failure::failed(format!("{error}; `loggos security` shows whether the change was made"))
                }
            })?;

        let deadline = Instant::now() + APPLY_DEADLINE;
        loop {
            tokio::time::sleep(APPLY_POLL).await;
            match self.servers(&policy).await {
                Ok(servers) if !servers.iter().any(|server| server.follows && server.problem.is_some()) => {
                    if servers.iter().any(|server| !server.follows) {
                        complain(&format!("these servers don't have the change yet:{}", problems(&servers)));
                    }
                    return Ok(());
                }
                servers if Instant::now() > deadline => {
                    return Err(Failure::failed(format!(
                        "the change is stored, but see the logs of these servers:{}",
                        problems(&servers?)
                    )));
                }
                _ => {}
            }
        }
    }
}

fn problems(servers: &[Server]) -> String {
    let problems =
        servers.iter().filter_map(|server| Some(format!(" {} {}", server.name, server.problem.as_ref()?)));
    problems.collect::<Vec<_>>().join(";")
}
