//! Replaces a secret that former servers hold, without an outage (decision 0033).
//!
//! The first step gives the new secret to the running servers only, which still trust the old one. The second
//! ends that trust. A command that fails between them is repeated, and goes on with the same secret.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use loggos_protocol::registry::policy_path::CERTIFICATES;
use loggos_runtime::exit::Failure;
use loggos_runtime::terminal;
use loggos_trust::{Fingerprint, Mode, Policy, Recipient, Subject};

use super::cluster::{SecuredCluster, Server, Target};
use super::preview::section;

/// The second step after a rotation or a replacement.
pub(super) const REFRESH_CLIENTS: &str = "  2. give clients the new authority: `loggos user refresh FILE...` for the files \
     of `loggos user create`, the data directory's ca.pem for others, and new certificates to those that use them";

/// A replacement that all servers can follow.
pub struct Replacement {
    recipients: BTreeSet<Recipient>,
    /// The users' certificates that stay valid.
    certificates: BTreeMap<Fingerprint, Subject>,
    /// The nodes of certificates that have expired, or whose authority is gone.
    obsolete: Vec<String>,
}

/// Why a server would not get the new secret, if one would not.
pub fn obstacle(servers: &[Server]) -> Option<String> {
    servers.iter().find_map(|server| match (&server.problem, &server.recipient) {
        _ if server.is_ahead => {
            Some(format!("{} has a later policy; run the command on its machine", server.name))
        }
        (Some(problem), _) if !server.follows => Some(format!("{} {problem}", server.name)),
        (_, None) => Some(format!("{} runs an older version; update it", server.name)),
        _ => None,
    })
}

impl Replacement {
    /// Collects who is to keep access.
    pub async fn prepare(cluster: &SecuredCluster, servers: &[Server]) -> Result<Self, Failure> {
        if let Some(obstacle) = obstacle(servers) {
            return Err(Failure::failed(format!(
                "nothing is changed, since the secret can't be replaced: {obstacle}"
            )));
        }

        // Overwriting a stored first step is safe only if no server has applied it, which `obstacle` checks,
        // and none still can. Otherwise servers could end up with different new secrets.
        let pending: Vec<&str> = servers
            .iter()
            .filter(|server| cluster.has_pending_replacement_for(server))
            .map(|server| server.name.as_str())
            .collect();
        if !pending.is_empty() {
            return Err(Failure::failed(format!(
                "nothing is changed, since another replacement of the secret is stored that these servers can still \
                 apply: {}. Wait and repeat the command; if this lasts, restart them, which discards their keys to it",
                pending.join(", ")
            )));
        }

        let recipients = servers.iter().filter_map(|server| server.recipient.clone()).collect();
        let names =
            cluster.registry.session().latest_children(CERTIFICATES).await.map_err(Failure::failed)?;
        let paths = names.iter().map(|name| format!("{CERTIFICATES}/{name}")).collect();

        let mut certificates = BTreeMap::new();
        let mut obsolete = Vec::new();
        for (path, node) in cluster.registry.nodes(paths).await.map_err(Failure::failed)? {
            let certificate = node.map(|node| node.data).unwrap_or_default();
            let fingerprint = Fingerprint::of(&certificate);
            match cluster.credentials.authority().identify(&[certificate.into()]) {
                Some(subject) if subject.user_name().is_some() => {
                    certificates.insert(fingerprint, subject);
                }
                _ => obsolete.push(path),
            }
        }
        Ok(Self { recipients, certificates, obsolete })
    }

    pub fn print(&self) -> Result<(), Failure> {
        let lines = self
            .certificates
            .iter()
            .map(|(fingerprint, subject)| format!("{subject}, SHA-256 {fingerprint}"));
        section(
            "Client certificates that outlive the secret (those that a broker has seen)",
            lines.collect(),
        )?;
        Ok(writeln!(
            terminal::unescaped_stdout(),
            "The cluster secret will be replaced, since former servers have it. Only the servers above get the new one."
        )?)
    }

    /// Replaces the secret, and leaves the cluster in mode `required`.
    pub async fn run(self, cluster: SecuredCluster, target: &Target) -> Result<(), Failure> {
        let secret = match &cluster.policy.secret {
            interrupted if interrupted.is_replacing() => interrupted.clone(),
            old => old.replacing(self.certificates.into_keys().collect()),
        };

        // The authority already accepts none of these certificates as a user's, so no login ends here.
        for path in self.obsolete {
            cluster.registry.session().delete(&path).await.map_err(Failure::failed)?;
        }

        let policy = Policy { mode: Mode::Required, secret, ..cluster.policy };
        let recipients = Vec::from_iter(self.recipients);
        let steps = async {
            cluster.change_for(policy.clone(), &recipients).await?;

            // This session has the old secret, which is about to end.
            let cluster = target.connect().await?;
            let servers = cluster.ready_servers(false).await?;
            if cluster.policy.secret != policy.secret || obstacle(&servers).is_some() {
                return Err(Failure::failed("another command is changing the security settings"));
            }

            // All coordination servers and live brokers have applied the new secret, so ending the trust in
            // the old one locks none of them out. A stopped broker must be given the new one by hand.
            cluster.change(Policy { secret: policy.secret.supersede_previous(), ..cluster.policy }).await
        };
        steps.await.inspect_err(|_| {
            loggos_runtime::telemetry::complain(
                "the old secret may still be trusted; finish with `loggos secret replace --yes`",
            );
        })?;

        let next = [
            "the cluster has a new secret, and rejects the old one. Clients keep working. Next:",
            "  1. update your copies of the secret, and those of stopped brokers: loggos secret show",
            REFRESH_CLIENTS,
            "  3. loggos secret rotate --drop-old; until then, holders of the old secret can pose as servers to those clients",
        ];
        Ok(next.iter().try_for_each(|line| writeln!(terminal::unescaped_stdout(), "{line}"))?)
    }
}
