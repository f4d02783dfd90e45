//! Operators' requests to a running server: status, four-letter words, membership changes, leadership
//! transfer.

use loggos_trust::Trust;
use tokio::sync::{mpsc, oneshot};

use crate::driver::{EnsembleStatus, Input};
use crate::error::OperatorError;
use crate::paxos::ballot::ServerId;
use crate::paxos::event::Identity;
use crate::paxos::membership::Change;
use crate::peer::ask;
use crate::peer::handshake::{Answer, Question};
use crate::peer::listener::PendingQuestion;
use crate::wire::four_letter::{self, Word};

/// The most redirects that an operator's request follows.
const FORWARDS_MAX: usize = 4;

/// The administrative interface of a running server.
#[derive(Clone, Debug)]
pub struct Operator {
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) identity: Identity,
    pub(crate) trust: Trust,
}

impl Operator {
    /// How the server and its cell are; `None` when it has stopped.
    pub async fn status(&self) -> Option<EnsembleStatus> {
        let (answer, answered) = oneshot::channel();
        self.inputs.send(Input::Status(answer)).await.ok()?;
        answered.await.ok()
    }

    /// The output of the four-letter word `mntr`.
    pub async fn monitor(&self) -> Option<String> {
        self.word(*b"mntr").await
    }

    /// The output of a four-letter word, even if the server can't serve clients; `None` for an unknown word
    /// or a stopped server.
    pub async fn word(&self, word: [u8; 4]) -> Option<String> {
        self.ask(Word::of_bytes(&word)?).await
    }

    /// Sets the mask that ZooKeeper traces by: kept, told, and without effect here.
    pub async fn set_trace_mask(&self, mask: i64) -> Option<String> {
        self.ask(Word::Stmk(mask)).await
    }

    async fn ask(&self, word: Word) -> Option<String> {
        let (answer, answered) = oneshot::channel();
        self.inputs.send(Input::Ask { word, answer }).await.ok()?;
        answered.await.ok().map(|report| four_letter::tell(word, &report))
    }

    /// Makes these the voters.
    ///
    /// # Errors
    /// A sentence that says why not.
    pub async fn set_voters(&self, ids: impl IntoIterator<Item = u16>) -> Result<(), OperatorError> {
        let ids = ids.into_iter().map(ServerId::new).collect();
        self.through_leader(Question::Change(Change::Voters(ids))).await
    }

    /// Takes these out of the cell.
    ///
    /// # Errors
    /// A sentence that says why not.
    pub async fn remove(&self, ids: impl IntoIterator<Item = u16>) -> Result<(), OperatorError> {
        let ids = ids.into_iter().map(ServerId::new).collect();
        self.through_leader(Question::Change(Change::Remove(ids))).await
    }

    /// Has the leader give the lead to this server, or to the best one.
    ///
    /// # Errors
    /// A sentence that says why not.
    pub async fn transfer(&self, to: Option<u16>) -> Result<(), OperatorError> {
        self.through_leader(Question::Transfer(to.map(ServerId::new))).await
    }

    /// Asks this server, and then the one that it names, until the leader has answered.
    async fn through_leader(&self, question: Question) -> Result<(), OperatorError> {
        let (answer, answered) = oneshot::channel();
        let asked = PendingQuestion { question: question.clone(), answer };
        self.inputs.send(Input::Question(asked)).await.map_err(|_| OperatorError::Stopping)?;
        let mut response = answered.await.map_err(|_| OperatorError::Stopping)?;
        for _ in 0..FORWARDS_MAX {
            match response {
                Answer::Done | Answer::ServerInfo(_) => return Ok(()),
                Answer::Rejected(message) => return Err(OperatorError::Rejected(message)),
                Answer::Configured(_) | Answer::Failed(_) | Answer::Data(_) => {
                    return Err(OperatorError::UnexpectedResponse);
                }
                Answer::Redirect(leader) if leader.is_empty() => return Err(OperatorError::NoLeader),
                Answer::Redirect(leader) => {
                    let result = ask(&self.trust, &leader, Some(self.identity), &question).await;
                    response =
                        result.map_err(|source| OperatorError::LeaderUnreachable { leader, source })?.0;
                }
            }
        }
        Err(OperatorError::TooManyRedirects)
    }
}
