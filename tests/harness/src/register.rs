//! Checks a register's history for linearizability: is there an order of its calls that fits both real time
//! and the register's rules?
//!
//! Source: Wing and Gong, "Testing and Verifying Concurrent Objects" (1993), with Lowe's cache of
//! configurations (2017). A call with an unknown outcome may take effect at any time after it was made, or
//! never.

use std::collections::HashSet;

use bytes::Bytes;
use loggos_protocol::zookeeper::ErrorCode;

/// Configurations that the search may look at before it gives up undecided.
const LIMIT: usize = 200_000;

/// The end time of a call that got no response.
pub const FOREVER: u64 = u64::MAX;

/// An operation on a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Creates it with this value.
    Create(Bytes),
    /// A conditional write.
    Set {
        /// The new value.
        value: Bytes,
        /// The expected version, or -1 for any.
        version: i32,
    },
    /// A read.
    Get,
}

/// The result of an operation, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// No response arrived.
    Unknown,
    /// It failed.
    Failed(ErrorCode),
    /// A write produced this version.
    Version(i32),
    /// A read returned this value and version.
    Value(Bytes, i32),
}

/// One call and its result, with their times in any unit.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The operation.
    pub call: Call,
    /// Its result.
    pub observed: Observed,
    /// When the request was sent.
    pub from: u64,
    /// When the response arrived, or [`FOREVER`].
    pub to: u64,
}

/// Nothing yet, or a value and its version.
type State = Option<(Bytes, i32)>;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is such an order.
    Linearizable,
    /// There is none.
    Violation,
    /// The search was too long.
    Undecided,
}

/// The register's rules: the state after the call, if they allow its result.
fn step(state: &State, entry: &Entry) -> Option<State> {
    let (after, observed) = match (&entry.call, state) {
        (Call::Create(value), None) => (Some((value.clone(), 0)), Observed::Version(0)),
        (Call::Create(_), Some(_)) => (state.clone(), Observed::Failed(ErrorCode::NODE_EXISTS)),
        (_, None) => (None, Observed::Failed(ErrorCode::NO_NODE)),
        (Call::Set { version, .. }, Some((_, known))) if *version != -1 && version != known => {
            (state.clone(), Observed::Failed(ErrorCode::BAD_VERSION))
        }
        (Call::Set { value, .. }, Some((_, known))) => {
            (Some((value.clone(), known + 1)), Observed::Version(known + 1))
        }
        (Call::Get, Some((value, version))) => (state.clone(), Observed::Value(value.clone(), *version)),
    };
    (entry.observed == Observed::Unknown || entry.observed == observed).then_some(after)
}

/// Searches an order for these operations.
pub fn search(entries: &[Entry]) -> Verdict {
    let mut seen: HashSet<(Vec<u64>, State)> = HashSet::new();
    let words = entries.len().div_ceil(64);
    let mut stack = vec![(vec![0_u64; words], None)];
    while let Some((done, state)) = stack.pop() {
        if seen.len() > LIMIT {
            return Verdict::Undecided;
        }
        if !seen.insert((done.clone(), state.clone())) {
            continue;
        }
        let open = |at: usize| done[at / 64] >> (at % 64) & 1 == 0;
        // An operation that completed before another began must come first.
        let first_end = (0..entries.len()).filter(|at| open(*at)).map(|at| entries[at].to).min();
        let Some(first_end) = first_end.filter(|end| *end != FOREVER) else { return Verdict::Linearizable };
        for (at, entry) in entries.iter().enumerate().filter(|(at, _)| open(*at)) {
            if entry.from > first_end {
                continue;
            }
            if let Some(after) = step(&state, entry) {
                let mut next = done.clone();
                next[at / 64] |= 1 << (at % 64);
                stack.push((next, after));
            }
        }
    }
    Verdict::Violation
}

#[cfg(test)]
mod system_tests {
    use super::*;

    fn set(value: &str, observed: Observed, from: u64, to: u64) -> Entry {
        Entry { call: Call::Set { value: Bytes::from(value.to_owned()), version: -1 }, observed, from, to }
    }

    fn get(value: &str, version: i32, from: u64, to: u64) -> Entry {
        Entry { call: Call::Get, observed: Observed::Value(Bytes::from(value.to_owned()), version), from, to }
    }

    fn created() -> Entry {
        Entry { call: Call::Create(Bytes::from("a")), observed: Observed::Version(0), from: 0, to: 1 }
    }

    #[test]
    fn a_stale_read_has_no_order_and_a_concurrent_one_has() {
        let write = set("b", Observed::Version(1), 10, 20);
        assert_eq!(search(&[created(), write.clone(), get("a", 0, 30, 40)]), Verdict::Violation);
        assert_eq!(search(&[created(), write.clone(), get("a", 0, 15, 40)]), Verdict::Linearizable);
        assert_eq!(search(&[created(), write, get("b", 1, 30, 40)]), Verdict::Linearizable);
    }

    #[test]
    fn an_unknown_outcome_may_come_late_or_never_but_not_twice() {
        let unknown = set("b", Observed::Unknown, 10, FOREVER);
        assert_eq!(search(&[created(), unknown.clone(), get("a", 0, 30, 40)]), Verdict::Linearizable);
        assert_eq!(
            search(&[created(), unknown.clone(), get("a", 0, 30, 40), get("b", 1, 50, 60)]),
            Verdict::Linearizable
        );
        let back = [created(), unknown, get("b", 1, 30, 40), get("a", 0, 50, 60)];
        assert_eq!(search(&back), Verdict::Violation);
    }
}
