//! The clients' history as a black box: each register by itself, without trust in zxids.

use loggos_coordinator::tree::{CommandResult, TreeWrite};
use loggos_harness::register::{Call, Entry, FOREVER, Observed, Verdict, search};
use loggos_protocol::zookeeper::ErrorCode;

use crate::host::{Request, Response};
use crate::violation::Violation;
use crate::workload::{Operation, REGISTERS};

/// The operations on one register. A multi that succeeded, or may have, counts as the set in it, its check
/// made.
fn entries(register: &str, history: &[Operation]) -> Vec<Entry> {
    history.iter().filter_map(|operation| entry(register, operation)).collect()
}

fn entry(register: &str, operation: &Operation) -> Option<Entry> {
    let response = operation.completed.as_ref().map(|(_, response, _)| response);
    let call = match &operation.request {
        Request::Write(TreeWrite::Create { path, data, .. }) if path == register => {
            Call::Create(data.clone()?)
        }
        Request::Write(TreeWrite::SetData { path, data, version }) if path == register => {
            Call::Set { value: data.clone()?, version: *version }
        }
        Request::Write(TreeWrite::Multi(parts)) => return multi(register, operation, parts),
        Request::Get { path, fresh: true, .. } if path == register => Call::Get,
        _ => return None,
    };
    let observed = match response {
        None if call == Call::Get => return None,
        None => Observed::Unknown,
        // A session that had ended already: it took no effect.
        Some(Response::Applied(Err(ErrorCode::SESSION_EXPIRED))) => return None,
        Some(Response::Applied(Err(code)) | Response::Data(Err(code))) => Observed::Failed(*code),
        Some(Response::Applied(Ok(CommandResult::Created { stat, .. } | CommandResult::Changed(stat)))) => {
            Observed::Version(stat.version)
        }
        Some(Response::Data(Ok((data, stat)))) => Observed::Value(data.clone()?, stat.version),
        Some(_) => return None,
    };
    let to = operation.completed.as_ref().map_or(FOREVER, |(at, _, _)| *at);
    Some(Entry { call, observed, from: operation.invoked, to })
}

fn multi(register: &str, operation: &Operation, parts: &[TreeWrite]) -> Option<Entry> {
    let (TreeWrite::Check { path, version }, TreeWrite::SetData { data, .. }) =
        (parts.first()?, parts.get(1)?)
    else {
        return None;
    };
    if path != register {
        return None;
    }
    let call = Call::Set { value: data.clone()?, version: *version };
    let (observed, to) = match &operation.completed {
        None => (Observed::Unknown, FOREVER),
        Some((at, Response::Applied(Ok(CommandResult::Parts(parts))), _)) => match parts.get(1)? {
            loggos_coordinator::tree::MultiOpResult::Changed(stat) => (Observed::Version(stat.version), *at),
            // It failed for this or another reason, and changed nothing.
            _ => return None,
        },
        Some(_) => return None,
    };
    Some(Entry { call, observed, from: operation.invoked, to })
}

/// Judges every register; how many searches were undecided.
///
/// # Errors
/// The register whose history has no order.
pub fn check(history: &[Operation]) -> Result<usize, Violation> {
    let mut undecided = 0;
    for register in REGISTERS {
        let entries = entries(register, history);
        match search(&entries) {
            Verdict::Linearizable => {}
            Verdict::Undecided => undecided += 1,
            Verdict::Violation => return Err(Violation::NotLinearizable { register, entries }),
        }
    }
    Ok(undecided)
}
