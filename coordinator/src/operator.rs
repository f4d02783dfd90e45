//! Operators' requests to a running server: status, four-letter words, membership changes, leadership
//! transfer.

use std::io;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_trust::Trust;
use tokio::sync::{mpsc, oneshot};

use crate::driver::{DriverInput, EnsembleStatus};
use crate::error::OperatorError;
use crate::health::QuorumRisk;
use crate::mode::ServerMode;
use crate::paxos::ballot::ServerId;
use crate::paxos::event::ServerIdentity;
use crate::paxos::membership::{EnsembleConfig, EnsembleRole, MembershipChange, apply_change};
use crate::peer::handshake::{PeerRequest, PeerResponse};
use crate::peer::listener::PendingRequest;
use crate::peer::send_request;
use crate::wire::four_letter::{self, FourLetterWord};

/// The most redirects that an operator's request follows.
const REDIRECTS_MAX: usize = 4;
/// How long `check_stop` waits for the other voters to respond to the leader. This must be shorter than the 2
/// s for which `loggos health` waits for the result.
const STOP_CHECK_DEADLINE: Duration = Duration::from_millis(1200);
/// How often `check_stop` reads the leader's report on the members' health, and the time allowed for the
/// report to get here.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The leadership isn't transferred to a member that is out of sync and has been silent for this long.
const SILENT_MS: u64 = 2000;
/// How long a transfer waits to see its target lead.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(5);
const TRANSFER_POLL: Duration = Duration::from_millis(10);

/// The administrative interface of a running server.
#[derive(Clone, Debug)]
pub struct Operator {
    pub(crate) inputs: mpsc::Sender<DriverInput>,
    pub(crate) identity: ServerIdentity,
    pub(crate) trust: Trust,
}

impl Operator {
    pub(crate) fn is_running(&self) -> bool {
        !self.inputs.is_closed()
    }

    /// The status of the server and its ensemble; `None` if the server has stopped.
    #[boxed]
    pub async fn status(&self) -> Option<EnsembleStatus> {
        let (sender, receiver) = oneshot::channel();
        self.inputs.send(DriverInput::Status(sender)).await.ok()?;
        receiver.await.ok()
    }

    /// Checks that the ensemble keeps its quorum without this server. A voter counts only if it responds to
    /// the leader after this call began, because the voter may have been stopped a moment ago.
    #[boxed]
    pub async fn check_stop(&self) -> Result<(), QuorumRisk> {
        let began = Instant::now();
        loop {
            let waited = began.elapsed();
            let status = self.status().await.ok_or(QuorumRisk::Unknown)?;
            let verdict = match &status.health {
                _ if status.reconfiguring => Err(QuorumRisk::Reconfiguring),
                // This server was removed and no longer hears a leader, so it may stop. It can't wait for a
                // health report, because the leader sends a removed server none.
                _ if status.mode == ServerMode::Removed && status.leader == 0 => Ok(()),
                Some(health) => health.check_stop(status.server, waited.saturating_sub(STOP_CHECK_INTERVAL)),
                None => Err(QuorumRisk::Unknown),
            };

            let is_final = matches!(verdict, Ok(()) | Err(QuorumRisk::NeedsEveryVoter { .. }));
            if is_final || waited >= STOP_CHECK_DEADLINE {
                return verdict;
            }
            tokio::time::sleep(STOP_CHECK_INTERVAL).await;
        }
    }

    /// The output of the four-letter word `mntr`.
    #[boxed]
    pub async fn monitor(&self) -> Option<String> {
        self.word(*b"mntr").await
    }

    /// The output of a four-letter word, even if the server can't serve clients; `None` for an unknown word
    /// or a stopped server.
    #[boxed]
    pub async fn word(&self, word: [u8; 4]) -> Option<String> {
        self.run_word(FourLetterWord::of_bytes(&word)?).await
    }

    /// Sets ZooKeeper's trace mask, which is stored and reported but has no effect.
    #[boxed]
    pub async fn set_trace_mask(&self, mask: i64) -> Option<String> {
        self.run_word(FourLetterWord::Stmk(mask)).await
    }

    async fn run_word(&self, word: FourLetterWord) -> Option<String> {
        let (sender, receiver) = oneshot::channel();
        self.inputs.send(DriverInput::Word { word, response: sender }).await.ok()?;
        receiver.await.ok().map(|report| four_letter::render(word, &report))
    }

    /// Makes these servers the voters.
    pub async fn set_voters(&self, ids: impl IntoIterator<Item = u16>) -> Result<(), OperatorError> {
        let ids = ids.into_iter().map(ServerId::new).collect();
        self.through_leader(PeerRequest::Change(MembershipChange::Voters(ids))).await
    }

    /// Gives the servers in `add` a vote, and removes the voters in `remove`.
    #[boxed]
    pub async fn amend_voters(&self, add: Vec<u16>, remove: Vec<u16>) -> Result<(), OperatorError> {
        let change = MembershipChange::Amend {
            add: add.into_iter().map(ServerId::new).collect(),
            remove: remove.into_iter().map(ServerId::new).collect(),
        };

        match self.through_leader(PeerRequest::Change(change.clone())).await {
            Err(OperatorError::LeaderUnreachable { leader, source })
                if source.kind() == io::ErrorKind::UnexpectedEof =>
            {
                self.amend_at_older_leader(leader, &change).await
            }
            outcome => outcome,
        }
    }

    /// Amends the voters at a leader whose version doesn't know [`MembershipChange::Amend`], and so has
    /// closed the connection. That leader is sent the whole set of voters, computed from its own membership.
    async fn amend_at_older_leader(
        &self,
        leader: String,
        change: &MembershipChange,
    ) -> Result<(), OperatorError> {
        let result = send_request(&self.trust, &leader, Some(self.identity), &PeerRequest::Info).await;
        let (response, _) = result.map_err(|source| OperatorError::LeaderUnreachable { leader, source })?;
        let PeerResponse::ServerInfo(info) = response else { return Err(OperatorError::UnexpectedResponse) };
        if info.leader != info.server {
            return Err(OperatorError::NoLeader);
        }

        let next =
            apply_change(&info.config, change).map_err(|error| OperatorError::Rejected(error.to_string()))?;
        self.through_leader(PeerRequest::Change(MembershipChange::Voters(next.voters()))).await
    }

    /// Removes these servers from the ensemble.
    pub async fn remove(&self, ids: impl IntoIterator<Item = u16>) -> Result<(), OperatorError> {
        let ids = ids.into_iter().map(ServerId::new).collect();
        self.through_leader(PeerRequest::Change(MembershipChange::Remove(ids))).await
    }

    /// Removes the servers in `removed`, and takes the vote from those in `demoted`, in one membership
    /// change. So a voter can leave without a replacement: a second voter is demoted, which keeps the number
    /// of voters odd.
    #[boxed]
    pub async fn remove_and_demote(&self, removed: &[u16], demoted: &[u16]) -> Result<(), OperatorError> {
        // The change lists all members, so it needs this server's membership to be the current one.
        let status = self.status().await.ok_or(OperatorError::Stopping)?;
        if !status.in_sync || status.reconfiguring {
            let message = "this server may not know the current members; try again";
            return Err(OperatorError::Rejected(message.to_owned()));
        }

        let roles = remaining_roles(&self.known_config().await?, removed, demoted);
        if roles.iter().filter(|(_, role)| role.votes()).count().is_multiple_of(2) {
            return Err(OperatorError::Rejected("an even number of voters would remain".to_owned()));
        }

        self.through_leader(PeerRequest::Change(MembershipChange::Roles(roles))).await
    }

    /// Checks these voters against the members that this server knows, and changes nothing.
    #[boxed]
    pub async fn validate_voters(&self, ids: &[u16]) -> Result<(), OperatorError> {
        self.validate(&MembershipChange::Voters(ids.iter().copied().map(ServerId::new).collect())).await
    }

    /// Checks a removal against the members that this server knows, and changes nothing.
    #[boxed]
    pub async fn validate_removal(&self, ids: &[u16]) -> Result<(), OperatorError> {
        self.validate(&MembershipChange::Remove(ids.iter().copied().map(ServerId::new).collect())).await
    }

    async fn validate(&self, change: &MembershipChange) -> Result<(), OperatorError> {
        let config = self.known_config().await?;
        apply_change(&config, change).map(drop).map_err(|error| OperatorError::Rejected(error.to_string()))
    }

    /// Checks that a server could take the leadership now. A transfer to a silent server would cost an
    /// election.
    #[boxed]
    pub async fn validate_transfer(&self, to: u16) -> Result<(), OperatorError> {
        if !self.known_config().await?.may_lead(ServerId::new(to)) {
            return Err(OperatorError::CannotLead { server: to });
        }
        self.check_responds(to).await
    }

    async fn check_responds(&self, server: u16) -> Result<(), OperatorError> {
        let status = self.status().await.ok_or(OperatorError::Stopping)?;
        let health = status.health.as_ref().and_then(|health| health.member(server));
        if health.is_some_and(|health| !health.in_sync && health.silent_ms >= SILENT_MS) {
            return Err(OperatorError::Silent { server });
        }
        Ok(())
    }

    /// Transfers the leadership to the server `to`, and waits until this server sees `to` leading. With
    /// `None`, only asks the leader to hand over to the most up-to-date server.
    #[boxed]
    pub async fn transfer(&self, to: Option<u16>) -> Result<(), OperatorError> {
        let Some(server) = to else { return self.through_leader(PeerRequest::Transfer(None)).await };
        self.check_responds(server).await?;
        self.through_leader(PeerRequest::Transfer(Some(ServerId::new(server)))).await?;

        let began = Instant::now();
        while self.status().await.ok_or(OperatorError::Stopping)?.leader != server {
            if began.elapsed() >= TRANSFER_DEADLINE {
                return Err(OperatorError::NotTakenOver { server });
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        Ok(())
    }

    /// The membership as this server knows it.
    async fn known_config(&self) -> Result<EnsembleConfig, OperatorError> {
        match self.request_here(PeerRequest::Info).await? {
            PeerResponse::ServerInfo(info) => Ok(info.config),
            _ => Err(OperatorError::UnexpectedResponse),
        }
    }

    /// This server's response to the request.
    async fn request_here(&self, request: PeerRequest) -> Result<PeerResponse, OperatorError> {
        let (sender, receiver) = oneshot::channel();
        let pending = PendingRequest { request, response: sender };
        self.inputs.send(DriverInput::Admin(pending)).await.map_err(|_| OperatorError::Stopping)?;
        receiver.await.map_err(|_| OperatorError::Stopping)
    }

    /// Sends the request to this server, and follows redirects to the leader.
    async fn through_leader(&self, request: PeerRequest) -> Result<(), OperatorError> {
        let mut response = self.request_here(request.clone()).await?;

        let mut redirects = 0;
        while let Some(leader) = next_leader(response, redirects)? {
            let result = send_request(&self.trust, &leader, Some(self.identity), &request).await;
            response = result.map_err(|source| OperatorError::LeaderUnreachable { leader, source })?.0;
            redirects += 1;
        }
        Ok(())
    }
}

/// The members of `config` that are not `removed`, each with its role. The `demoted` ones have no vote.
fn remaining_roles(
    config: &EnsembleConfig,
    removed: &[u16],
    demoted: &[u16],
) -> Vec<(ServerId, EnsembleRole)> {
    let staying = config.members.iter().filter(|member| !removed.contains(&member.id.raw()));
    staying
        .map(|member| {
            let is_demoted = demoted.contains(&member.id.raw());
            let role = if is_demoted { member.role.without_vote() } else { member.role };
            (member.id, role)
        })
        .collect()
}

/// The leader to send a request to next, given its `response` after `redirects` redirects; `None` if the
/// request has succeeded.
fn next_leader(response: PeerResponse, redirects: usize) -> Result<Option<String>, OperatorError> {
    match response {
        PeerResponse::Done | PeerResponse::ServerInfo(_) => Ok(None),
        PeerResponse::Rejected(message) => Err(OperatorError::Rejected(message)),
        PeerResponse::Configured(_) | PeerResponse::Failed(_) | PeerResponse::Data(_) => {
            Err(OperatorError::UnexpectedResponse)
        }
        PeerResponse::Redirect(leader) if leader.is_empty() => Err(OperatorError::NoLeader),
        PeerResponse::Redirect(_) if redirects >= REDIRECTS_MAX => Err(OperatorError::TooManyRedirects),
        PeerResponse::Redirect(leader) => Ok(Some(leader)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::membership::{EnsembleMember, VoteProvenance};

    #[test]
    fn a_demoted_member_loses_its_vote_and_keeps_its_kind() {
        use EnsembleRole::{Aspirant, Learner, Voter, Witness};

        let member = |(number, role)| EnsembleMember {
            id: ServerId::new(number),
            role,
            peer: String::new(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
            standing: VoteProvenance::Ordinary,
        };
        let roles = [Voter, Voter, Voter, Witness, Witness, Learner, Aspirant];
        let config = EnsembleConfig::founding((1..).zip(roles).map(member).collect());

        let expected = [(1, Voter), (3, Learner), (4, Witness), (5, Aspirant), (6, Learner), (7, Aspirant)];
        let expected = expected.map(|(number, role)| (ServerId::new(number), role));
        assert_eq!(remaining_roles(&config, &[2], &[3, 5]), expected);
    }

    #[test]
    fn the_response_after_the_last_redirect_counts() {
        let redirect = || PeerResponse::Redirect("leader".to_owned());
        assert!(matches!(next_leader(redirect(), REDIRECTS_MAX - 1), Ok(Some(_))));
        assert!(matches!(next_leader(PeerResponse::Done, REDIRECTS_MAX), Ok(None)));
        assert!(matches!(next_leader(redirect(), REDIRECTS_MAX), Err(OperatorError::TooManyRedirects)));
    }
}
