//! The ways in which a run can violate a rule, in the order of the rules' numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::membership::{EnsembleConfig, EnsembleMember};
use loggos_coordinator::paxos::value::SlotValue;
use loggos_harness::register::Entry;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::ErrorCode;

use crate::facts::Decided;
use crate::host::{OperationId, Response};

use crate::replica::{ClientId, ConnectionFence, SessionStamp};
use crate::workload::Operation;

/// What was observed when a rule was violated.
#[derive(Debug, thiserror::Error)]
pub enum Violation {
    #[error("server {server} promised {before} and then {after}")]
    PromiseDecreased { server: ServerId, before: Ballot, after: Ballot },
    #[error("server {server} wrote promise {written} over {durable}")]
    PromiseOverwritten { server: ServerId, written: Ballot, durable: Ballot },
    #[error("server {server} had promised {promised} and starts with {recovered}")]
    PromiseLost { server: ServerId, promised: Ballot, recovered: Ballot },
    #[error("server {server} accepts {ballot} in slot {slot} having promised {promised}")]
    AcceptedBelowPromise { server: ServerId, ballot: Ballot, slot: Slot, promised: Ballot },
    #[error("server {server} stores a vote {ballot} in slot {slot} above its promise {promised}")]
    VoteAbovePromise { server: ServerId, ballot: Ballot, slot: Slot, promised: Ballot },
    #[error("ballot {ballot} carries two values in slot {slot}: {first:?} and {value:?}")]
    TwoValues { ballot: Ballot, slot: Slot, first: Option<SlotValue>, value: SlotValue },
    #[error("ballot {ballot} proposes in slot {slot}, whose membership is not chosen yet")]
    UnknownMembership { ballot: Ballot, slot: Slot },
    #[error(
        "ballot {ballot} proposes {value:?} in slot {slot} of voters {voters:?}; promised by {promised:?}, whose highest votes are {highest:?}"
    )]
    UnjustifiedProposal {
        ballot: Ballot,
        value: Box<SlotValue>,
        slot: Slot,
        voters: BTreeSet<ServerId>,
        promised: BTreeSet<ServerId>,
        highest: BTreeMap<ServerId, Ballot>,
    },
    #[error("slot {slot} is chosen twice: {first:?}, and at {ballot} {value:?}")]
    ChosenTwice { slot: Slot, first: Option<Decided>, ballot: Ballot, value: SlotValue },
    #[error("server {server} votes at {ballot} in slot {slot} for {value:?}; chosen: {chosen:?}")]
    VoteAgainstChosen { server: ServerId, ballot: Ballot, slot: Slot, value: SlotValue, chosen: Decided },
    #[error("slot {slot} is chosen at {ballot}, and {voters:?} voted otherwise at {later}")]
    ChosenAgainstVotes { slot: Slot, ballot: Ballot, voters: BTreeSet<ServerId>, later: Ballot },
    #[error("slot {slot} holds an entry that was never submitted: {entry:?}")]
    NeverSubmitted { slot: Slot, entry: Bytes },
    #[error("slot {slot}, chosen at {ballot}, holds the start of a later leader, {start}")]
    StartOfLaterLeader { slot: Slot, ballot: Ballot, start: Ballot },
    #[error("server {server} at {applied} installs a snapshot of slot {slot}")]
    WrongSnapshot { server: ServerId, applied: Slot, slot: Slot },
    #[error("server {server} applies {slot} after {applied}")]
    AppliedOutOfOrder { server: ServerId, slot: Slot, applied: Slot },
    #[error("server {server} applies {value:?} in slot {slot}, where {chosen:?} is chosen")]
    AppliedNotChosen { server: ServerId, value: SlotValue, slot: Slot, chosen: Option<Decided> },
    #[error("server {server} sends its vote {ballot} in slot {slot}, which is not durable")]
    VoteNotDurable { server: ServerId, ballot: Ballot, slot: Slot },
    #[error("server {server} has sent its vote {ballot} in slot {slot} and starts without it")]
    VoteLost { server: ServerId, ballot: Ballot, slot: Slot },
    #[error("server {server} sends its promise {ballot} with only {durable} on disk")]
    PromiseNotDurable { server: ServerId, ballot: Ballot, durable: Ballot },
    #[error("server {server} treats slot {slot} as chosen; its votes there are {votes:?}")]
    UnconfirmedSlot { server: ServerId, slot: Slot, votes: Option<BTreeSet<Ballot>> },
    #[error("server {server} at {chosen_upto} proposes in slot {slot}")]
    BeyondAlpha { server: ServerId, chosen_upto: Slot, slot: Slot },
    #[error("server {server} uses {own:?} for slot {slot}, where {governing:?} governs")]
    WrongMembership { server: ServerId, own: EnsembleConfig, slot: Slot, governing: EnsembleConfig },
    #[error("server {server} shows {shown:?} after slot {slot}, where the voters are {voters:?}")]
    WrongConfigNode { server: ServerId, shown: Bytes, slot: Slot, voters: BTreeSet<ServerId> },
    #[error("two memberships in effect are less than alpha slots apart: {pair:?}")]
    MembershipsTooClose { pair: Vec<(Slot, Arc<EnsembleConfig>)> },
    #[error("ids are assigned again: {config:?}")]
    NextIdDecreased { config: EnsembleConfig },
    #[error("member {server} returns: {before:?}, then {after:?}")]
    UnassignedId { server: ServerId, before: EnsembleConfig, after: EnsembleConfig },
    #[error("member {server} was removed before")]
    RemovedMember { server: ServerId },
    #[error("a member was {before:?} and is {after:?}")]
    MemberChanged { before: Box<EnsembleMember>, after: Box<EnsembleMember> },
    #[error("server {server} starts with an empty disk under an id that had state")]
    EmptyDisk { server: ServerId },
    #[error("server {server} promises {ballot} as if certain below {certain_below}, and has lost {lost:?}")]
    LostVoteHidden { server: ServerId, ballot: Ballot, certain_below: Slot, lost: Option<(Slot, Ballot)> },
    #[error("server {server} trusts its lease at {ballot} though {started} has started")]
    StaleLease { server: ServerId, ballot: Ballot, started: Ballot },
    #[error("server {server}, {uptime:?} after its start, promises {ballot} having promised {promised}")]
    PromisedTooEarly { server: ServerId, uptime: Duration, ballot: Ballot, promised: Ballot },
    #[error("server {server} serves read {read}, which is not open")]
    UnknownRead { server: ServerId, read: u64 },
    #[error(
        "server {server} serves read {read} at {applied}, requested when {acknowledged} was acknowledged"
    )]
    StaleRead { server: ServerId, read: u64, applied: Slot, acknowledged: Slot },
    #[error("the states of servers {first} and {server} differ at slot {slot}")]
    StatesDiffer { first: ServerId, server: ServerId, slot: Slot },
    #[error("server {server} releases up to {upto} with a snapshot of {covered}")]
    ReleasedUncovered { server: ServerId, upto: Slot, covered: Slot },
    #[error("server {server} assigns zxid {zxid} where {expected} is due")]
    ZxidGap { server: ServerId, zxid: Zxid, expected: i64 },
    #[error("a stat of zxid {zxid} shows {shown}")]
    FutureStat { zxid: Zxid, shown: Zxid },
    #[error("client {client:?} saw zxid {before} and then {zxid}")]
    ZxidWentBack { client: ClientId, before: Zxid, zxid: Zxid },
    #[error("{session} returns to {fence:?} in slot {slot}")]
    FenceReused { session: SessionId, fence: ConnectionFence, slot: Slot },
    #[error("{session} writes in slot {slot} after its end")]
    WriteAfterEnd { session: SessionId, slot: Slot },
    #[error("{session} applies {stamp:?} in slot {slot}; {due:?} was due")]
    WriteOutOfOrder { session: SessionId, stamp: SessionStamp, slot: Slot, due: (ConnectionFence, u64) },
    #[error("{path} is listed as a child and does not exist")]
    MissingChild { path: String },
    #[error("{path} belongs to session {session}, which has ended")]
    DeadOwner { path: String, session: SessionId },
    #[error("the children of {path} can't be listed: {code:?}")]
    Unlistable { path: String, code: ErrorCode },
    #[error("session {session} expires {micros} microseconds early")]
    ExpiredEarly { session: SessionId, micros: u64 },
    #[error("{path} has no sequence number")]
    NoSequenceNumber { path: String },
    #[error("{path} comes after {last}")]
    SequenceWentBack { path: String, last: i64 },
    #[error("{fence:?} is notified of {path} at {zxid}, watched since {since:?}")]
    UnexpectedEvent { fence: ConnectionFence, path: String, zxid: Zxid, since: Option<Zxid> },
    #[error("{fence:?} gets a reply of {zxid} before the event on {path} of {changed:?}")]
    ReplyBeforeEvent { fence: ConnectionFence, zxid: Zxid, path: String, changed: Option<Zxid> },
    #[error("{path} holds the lock with {token} after {last}")]
    TokenWentBack { path: String, token: Zxid, last: Zxid },
    #[error("the quota of {path} shows {shown:?}, and a walk finds {counted}")]
    WrongQuotaStats { path: String, shown: Option<Bytes>, counted: String },
    #[error("a reply shows zxid {zxid}, which the log does not have")]
    UnknownZxid { zxid: Zxid },
    #[error("{operation:?}\ncame after zxid {zxid} was acknowledged")]
    NotInRealTimeOrder { operation: Box<Operation>, zxid: Zxid },
    #[error("{client:?} gets the reply to {operation:?} out of order")]
    ReplyOutOfOrder { client: ClientId, operation: OperationId },
    #[error("server {server} has not caught up")]
    MemberLags { server: ServerId },
    #[error("no server leads")]
    NoLeader,
    #[error("a machine has not been admitted")]
    JoinPending,
    #[error("clients still wait")]
    ClientsWaiting,
    #[error("{operation:?}\ndiffers from the reference, which has {expected:?}")]
    WrongReply { operation: Box<Operation>, expected: Option<Box<(Zxid, Response)>> },
    #[error("{operation:?} has a reply of another kind")]
    WrongReplyKind { operation: Box<Operation> },
    #[error("the history of {register} is not linearizable: {entries:#?}")]
    NotLinearizable { register: &'static str, entries: Vec<Entry> },
}
