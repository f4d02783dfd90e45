//! Checks the clients' history against the log. Acknowledged writes are replayed through the reference tree
//! in zxid order, every result is compared, every read is evaluated at its own zxid, and real-time order must
//! hold.

use std::collections::HashMap;

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::paxos::value::SlotValue;
use loggos_coordinator::tree::{CommandResult, TreeCommand};
use loggos_protocol::ids::Zxid;
use loggos_protocol::zookeeper::ErrorCode;

use crate::facts::Facts;
use crate::host::{Request, Response};
use crate::invariants::ensure;
use crate::reference::Reference;
use crate::replica::ConnectionFence;
use crate::violation::Violation;
use crate::workload::Operation;

type Results = HashMap<(ConnectionFence, u64), (Zxid, Result<CommandResult, ErrorCode>)>;

/// The log through the reference tree: each write's zxid and result, and the state after each zxid.
struct Replay {
    results: Results,
    states: Vec<Reference>,
}

fn replay(facts: &Facts) -> Replay {
    let mut tree = Reference::new();
    let mut replay = Replay { results: HashMap::new(), states: vec![tree.clone()] };
    for (slot, decided) in facts.chosen.range(..=facts.prefix) {
        match &decided.value {
            SlotValue::LeaderStart { ballot, time } => tree.lead(ballot.raw(), time.raw()),
            SlotValue::Noop => {}
            // A membership that was re-proposed inside another's window has no effect.
            SlotValue::Config { time, .. } if with_effect(facts, *slot) => tree.configure(time.raw()),
            SlotValue::Config { .. } => {}
            SlotValue::Batch(batch) => {
                for entry in &batch.entries {
                    let command =
                        TreeCommand::decode(entry).expect("entries are chosen as they were submitted");
                    let result = tree.apply(&command, batch.time.raw());
                    if let Some(result) = result
                        && let TreeCommand::Write { stamp, .. } | TreeCommand::Close { stamp, .. } = &command
                    {
                        replay.results.insert((stamp.fence, stamp.number), (Zxid::new(tree.zxid), result));
                    }
                    replay.keep(&tree);
                }
            }
        }
        replay.keep(&tree);
    }
    replay
}

fn with_effect(facts: &Facts, slot: Slot) -> bool {
    facts.configs.entries().iter().any(|(chosen, _)| *chosen == slot)
}

impl Replay {
    fn keep(&mut self, tree: &Reference) {
        if usize::try_from(tree.zxid).expect("zxids are positive") == self.states.len() {
            self.states.push(tree.clone());
        }
    }
}

/// Compares the history with the log.
///
/// # Errors
/// If a client received a response that the log doesn't allow.
pub fn check(facts: &Facts, history: &[Operation]) -> Result<(), Violation> {
    let replay = replay(facts);
    for operation in history {
        let Some((_, response, zxid)) = &operation.completed else { continue };
        let wrong = |expected: Option<(Zxid, Response)>| Violation::WrongReply {
            operation: Box::new(operation.clone()),
            expected: expected.map(Box::new),
        };
        match (&operation.request, response) {
            (Request::Write(_) | Request::Close, Response::Applied(result)) => {
                let number = operation.number.expect("writes are numbered");
                let expected = replay.results.get(&(operation.fence, number));
                let same = expected.is_some_and(|(at, expected)| at == zxid && expected == result);
                ensure(same, || {
                    wrong(expected.map(|(at, result)| (*at, Response::Applied(result.clone()))))
                })?;
            }
            (Request::Get { path, .. }, Response::Data(data)) => {
                let state = state_at(&replay, *zxid)?;
                ensure(state.data(path) == *data, || wrong(Some((*zxid, Response::Data(state.data(path))))))?;
            }
            (Request::Children { path, .. }, Response::Children(children)) => {
                let state = state_at(&replay, *zxid)?;
                ensure(state.children(path) == *children, || {
                    wrong(Some((*zxid, Response::Children(state.children(path)))))
                })?;
            }
            _ => return Err(Violation::WrongReplyKind { operation: Box::new(operation.clone()) }),
        }
    }
    real_time(history)
}

fn state_at(replay: &Replay, zxid: Zxid) -> Result<&Reference, Violation> {
    let at = usize::try_from(zxid.raw()).unwrap_or(usize::MAX);
    replay.states.get(at).ok_or(Violation::UnknownZxid { zxid })
}

/// An operation that completed before another began precedes it: strictly among writes, weakly among fresh
/// reads and writes.
fn real_time(history: &[Operation]) -> Result<(), Violation> {
    let mut ends: Vec<(u64, Zxid)> = history
        .iter()
        .filter(|operation| operation.number.is_some())
        .filter_map(|operation| operation.completed.as_ref().map(|(at, _, zxid)| (*at, *zxid)))
        .collect();
    ends.sort_unstable();
    // The highest zxid acknowledged so far.
    let mut highest = Zxid::new(0);
    for (_, zxid) in &mut ends {
        highest = highest.max(*zxid);
        *zxid = highest;
    }
    for operation in history {
        let Some((_, _, zxid)) = &operation.completed else { continue };
        let before = ends.partition_point(|(at, _)| *at < operation.invoked);
        let Some((_, known)) = before.checked_sub(1).map(|last| ends[last]) else { continue };
        let write = operation.number.is_some();
        let fresh = matches!(
            &operation.request,
            Request::Get { fresh: true, .. } | Request::Children { fresh: true, .. }
        );
        let holds = if write { *zxid > known } else { !fresh || *zxid >= known };
        ensure(holds, || Violation::NotInRealTimeOrder {
            operation: Box::new(operation.clone()),
            zxid: known,
        })?;
    }
    Ok(())
}
