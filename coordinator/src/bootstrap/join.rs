//! Joins a running ensemble: as a new server, or as a member whose directory has become unusable.
//!
//! A join request carries a random token, and a repeated request gets the same id. So a server repeats the
//! request until it finds its token in the ensemble's membership, and doesn't rely on any response.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_storage::disk::{Disk, FsDisk};

use super::own_name::{NameFinder, NameProbeResult};
use super::{Joiner, ListenAddresses, POLL_INTERVAL, adopted, on_disk};
use crate::config::CoordinatorOptions;
use crate::error::{CoordinatorError, UnusableCause, UnusableMember};
use crate::ledger::{IdentityFile, StoredServerIdentity, aside, store_last_membership};
use crate::paxos::ballot::{EnsembleId, ServerId};
use crate::paxos::membership::{EnsembleConfig, EnsembleMember, MembershipChange, VoteProvenance};
use crate::peer::handshake::{PeerRequest, PeerResponse, ServerInfo};
use crate::peer::listener::PeerListenerContext;
use crate::peer::send_request;

/// Joins the ensemble under a new server id in place of the member `former`, whose data is unusable. Then
/// moves that member's files to the subdirectory `aside/`, so that the server starts empty.
///
/// Moving the files loses nothing: a majority has agreed to admit the new id while the former id was silent,
/// so that majority holds all that was ever chosen. Without such a majority the files stay in place, for
/// `loggos coordinator recover`.
pub(crate) async fn rejoin(
    shared: &PeerListenerContext,
    options: &CoordinatorOptions,
    listening: &ListenAddresses,
    info: &ServerInfo,
    former: &StoredServerIdentity,
    unusable: UnusableMember,
) -> Result<IdentityFile, CoordinatorError> {
    tracing::warn!("{unusable}; it joins anew as soon as a leader with a majority responds");
    let dir = options.data_dir.as_path();
    let mut joiner = Joiner::new(shared, options, listening, info, None);
    let identity = joiner.join_anew(options, former, &unusable).await?;

    let path = dir.to_owned();
    on_disk(dir, move || {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        // Store the `members` file first. If the server crashes after its other files were moved away, that
        // file shows that the directory belongs to an ensemble, so the server doesn't found a new one.
        store_last_membership(&disk, &path, identity.of_engine(), &identity.entry)?;
        let moved_to = aside::set_aside(&disk, &path)?;

        let mut file = IdentityFile::open(&disk, &path, identity.token)?;
        file.store(StoredServerIdentity { incarnation: file.get().incarnation, ..identity })?;
        tracing::warn!(
            server = %file.get().server,
            path = %moved_to.display(),
            "the coordinator has set its files aside and joined anew; a broker's records are untouched"
        );
        Ok(file)
    })
    .await
}

impl Joiner<'_> {
    /// Retries until the ensemble of `target` has admitted this server.
    pub(super) async fn join(
        &mut self,
        target: &str,
        token: u64,
    ) -> Result<StoredServerIdentity, CoordinatorError> {
        tracing::info!(target, "requesting to join the coordinator");
        loop {
            match send_request(self.trust, target, None, &PeerRequest::Info).await {
                Ok((PeerResponse::ServerInfo(info), _)) if info.boot == self.info.boot => {
                    self.warn("--join names this server itself; name one that runs");
                }
                Ok((PeerResponse::ServerInfo(info), _)) if info.ensemble == EnsembleId::NONE => {
                    self.warn("the server named by --join is no member of a coordinator yet");
                }
                Ok((PeerResponse::ServerInfo(info), _)) => {
                    if let Some(identity) = adopted(&info, token) {
                        tracing::info!(cell = %identity.ensemble, server = %identity.server, "joined the coordinator");
                        return Ok(identity);
                    }
                    if self.may_join()
                        && let Some(name) = self.name_in(&info, target, None).await?
                    {
                        self.request_join(target, self.listening.member(name, token)).await;
                    }
                }
                Ok((PeerResponse::Rejected(why), _)) => self.warn(&why),
                Ok((_, _)) => self.warn("the server named by --join gave an unexpected response"),
                Err(error) => self.warn(&format!("the server named by --join is unreachable: {error}")),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries the join until this server has a new id in the ensemble of its `former` identity, or in the
    /// ensemble that `loggos coordinator recover` has made to replace that ensemble.
    async fn join_anew(
        &mut self,
        options: &CoordinatorOptions,
        former: &StoredServerIdentity,
        unusable: &UnusableMember,
    ) -> Result<StoredServerIdentity, CoordinatorError> {
        let stored = former.entry.members.iter().map(|member| &member.peer);
        let all = stored.chain(&unusable.contacts).chain(&options.servers).chain(&options.join);
        let mut named: BTreeSet<String> = all.cloned().collect();

        let is_superseded = matches!(unusable.cause, UnusableCause::Superseded);
        // Whether a peer belongs to the ensemble that this server may rejoin. Ids are assigned in order, so a
        // membership whose `next_id` isn't above the former id predates this server, and doesn't count. Nor
        // does an ensemble that `loggos coordinator recover` has replaced.
        let is_own_ensemble = |info: &ServerInfo| {
            info.ensemble == former.ensemble && info.config.next_id > former.server && !is_superseded
        };

        // The ensemble assigns one server id per random token, so draw a new token. The old token would get
        // the former id back, whose votes this directory may have lost.
        let token = rand::random_range(1..=u64::MAX);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Also poll the peers that have connected to this server, because all peer addresses that this
            // server has stored or was configured with may be outdated.
            let callers = BTreeSet::from_iter(self.shared.calls.addresses());
            let contacts: Vec<String> = named.union(&callers).cloned().collect();
            let infos = self.poll_all(&contacts).await;

            let responses =
                || contacts.iter().zip(&infos).filter_map(|(at, info)| Some((at, info.as_ref()?)));

            // Choose the peer to join through. Prefer, in this order: an ensemble made by
            // `loggos coordinator recover` to the ensemble that it replaces; the membership with the highest
            // `next_id`; a stored or configured address to that of an incoming connection; the leader, to
            // save a redirect.
            let serving = responses()
                .filter(|(_, info)| !info.leader.is_none())
                .filter(|(_, info)| is_own_ensemble(info) || info.ensemble.succeeds(former.ensemble))
                .max_by_key(|(at, info)| {
                    (
                        !is_own_ensemble(info),
                        info.config.next_id,
                        named.contains(*at),
                        info.leader == info.server,
                    )
                });
            let Some((at, info)) = serving else {
                self.warn(&format!("{unusable}, and none of {} has a leader", contacts.join(",")));
                continue;
            };

            if let Some(identity) = adopted(info, token) {
                return Ok(StoredServerIdentity { token, ..identity });
            }

            // This directory may be a copy of a server that still runs, and must not displace that server. So
            // the address that the ensemble has for the former id is polled before any request to join.
            let recorded = info.config.member(former.server).map(|member| &member.peer);
            if let Some(moved_to) = recorded.filter(|name| !contacts.contains(name)) {
                named.insert(moved_to.clone());
                continue;
            }

            if let Some((name, _)) =
                responses().find(|(_, info)| is_own_ensemble(info) && info.server == former.server)
            {
                return Err(CoordinatorError::RunsElsewhere {
                    server: former.server.raw(),
                    name: name.clone(),
                });
            }

            // Prefer to join under this server's former peer address. The leader gives a voter's vote to a
            // new server at that voter's address, so this server gets its vote back, even if it has also
            // moved.
            let own = responses()
                .find(|(name, info)| info.boot == self.info.boot && named.contains(*name))
                .map(|(name, _)| name);
            let preferred = if is_own_ensemble(info) { recorded.or(own) } else { own };
            if let Some(name) = self.name_in(info, at, preferred).await? {
                let mut member = self.listening.member(name, token);
                if is_own_ensemble(info) {
                    member.standing = standing(&info.config, former.server, &member.peer);
                }
                self.request_join(at, member).await;
            }
        }
    }

    /// The name (peer address, `host:port`) under which to join the ensemble that the server at `target` has
    /// described in `ensemble`; `None` if it is too early to tell.
    ///
    /// A server that joins under a member's name replaces that member. The choices, in order: a member's name
    /// that leads to this process, `preferred` unless another server responds there, `--peer-advertise`, and
    /// this server's address as `target` sees it.
    pub(super) async fn name_in(
        &mut self,
        ensemble: &ServerInfo,
        target: &str,
        preferred: Option<&String>,
    ) -> Result<Option<String>, CoordinatorError> {
        let finder = NameFinder { trust: self.trust, listening: self.listening, boot: self.info.boot };
        let members = ensemble.config.members.as_slice();
        if ensemble.leader.is_none() {
            // Without a leader, `target` may still be starting, and not yet know the member that this server
            // replaces.
            self.warn(&format!("{target} knows no leader"));
            return Ok(None);
        }
        if let [only] = members
            && !matches!(finder.probe(&only.peer).await, NameProbeResult::Another(_))
        {
            let name = &only.peer;
            self.warn(&format!(
                "{target} calls itself {name}, which is unreachable: restart it with --peer-advertise"
            ));
            return Ok(None);
        }
        if let Some(host) = finder.unresolved_member(target, members).await {
            self.warn(&format!(
                "this machine can't resolve the member {host}; all servers must resolve each other"
            ));
            return Ok(None);
        }
        if let Some(given) = &self.listening.given_name {
            finder.check_given_name(given).await?;
        }

        // If a member's peer address now leads to this process, this server is that member's replacement.
        // Join under that address as the membership spells it, even if the operator has spelled it
        // differently.
        let mut names: Vec<String> = members.iter().map(|member| member.peer.clone()).collect();
        names.sort_by_key(|name| Some(name) != self.listening.given_name.as_ref().or(preferred));
        if let Some(inherited) = finder.first_own(names).await {
            return Ok(Some(inherited));
        }
        if let Some(name) = preferred
            && !matches!(finder.probe(name).await, NameProbeResult::Another(_))
        {
            return Ok(Some(name.clone()));
        }
        if let Some(given) = &self.listening.given_name {
            if finder.is_mistaken(given, target, members).await {
                self.warn(&format!("--peer-advertise {given} doesn't lead {target} to this server"));
                return Ok(None);
            }
            return Ok(Some(given.clone()));
        }
        if let Some(name) = finder.silent_namesake(members).await {
            self.warn(&format!(
                "it has the host name of the silent member {name}, and waits until that name leads here; \
                 --peer-advertise gives it another"
            ));
            return Ok(None);
        }
        Ok(finder.as_seen_by(target, &ensemble.config).await)
    }

    /// Sends one join request, and follows redirects to the leader.
    pub(super) async fn request_join(&mut self, target: &str, member: EnsembleMember) {
        let request = PeerRequest::Change(MembershipChange::Join { member });
        let mut at = target.to_owned();
        // Follow more than one redirect, because the server that a redirect names may have lost the
        // leadership since.
        for _ in 0..3 {
            match send_request(self.trust, &at, None, &request).await {
                Ok((PeerResponse::Redirect(leader), _)) if !leader.is_empty() => at = leader,
                Ok((PeerResponse::Rejected(why), _)) => {
                    self.warn(&format!("the join was rejected: {why}"));
                    return;
                }
                Ok((_, _)) => return,
                Err(error) => {
                    self.warn(&format!("{at} is unreachable: {error}"));
                    return;
                }
            }
        }
    }
}

/// Decides whether the server that had the id `former`, and now joins `config` at the peer address `name`,
/// may get a vote automatically. Joining again must not undo an operator's removal, so a removed server is
/// `Dismissed`, and isn't promoted automatically.
fn standing(config: &EnsembleConfig, former: ServerId, name: &str) -> VoteProvenance {
    let namesake = config.members.iter().find(|member| member.peer == name);
    let is_dismissed = match namesake.or_else(|| config.member(former)) {
        // The member that this server replaces was `Dismissed` (barred from automatic promotion). This server
        // is barred too, unless an operator has given that member a vote since.
        Some(predecessor) => predecessor.standing == VoteProvenance::Dismissed && !predecessor.role.votes(),
        // The former id is no longer a member. The membership lists the ids that a leader has removed
        // automatically, so an id that isn't listed was removed by an operator.
        None => !config.has_replaced(former),
    };
    if is_dismissed { VoteProvenance::Dismissed } else { VoteProvenance::Ordinary }
}
