//! Linearizability of three processes, as a black box: clients of all servers set registers, set them
//! conditionally, and read them after a `sync`, while leaders are killed and paused.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_harness::register::{Call, Entry, FOREVER, Observed, Verdict, search};
use loggos_harness::{Ensemble, eventually};
use loggos_protocol::zookeeper::ErrorCode;
use rand::RngExt;
use rustix::process::Signal;
use tokio::sync::watch;
use zookeeper_client::{Client, Error};

use crate::support::random::seeded;
use crate::support::tree_client::{OPEN, connect};

const REGISTERS: usize = 4;
/// Clients, each with a server of its own at first.
const CLIENTS: usize = 6;
/// The responses between two faults.
const QUIET_RESPONSES: usize = 400;
/// The pause between a client's calls, which keeps the search short and leaves time for other clients.
const PAUSE: Duration = Duration::from_millis(3);

/// A client's history: the register, and the call.
type Seen = Vec<(usize, Entry)>;

fn path(register: usize) -> String {
    format!("/register-{register}")
}

/// The definite error of a call; `None` if its outcome is unknown.
fn definite_error(error: &Error) -> Option<ErrorCode> {
    match error {
        Error::BadVersion => Some(ErrorCode::BAD_VERSION),
        Error::NoNode => Some(ErrorCode::NO_NODE),
        Error::NodeExists => Some(ErrorCode::NODE_EXISTS),
        _ => None,
    }
}

/// Reads a register or sets it, and returns the call with its result.
async fn call(
    client: &Client,
    register: usize,
    is_read: bool,
    value: Bytes,
    version: Option<i32>,
) -> (Call, Observed) {
    let path = path(register);
    let (call, response) = if is_read {
        let read = async {
            client.sync(&path).await?;
            client.get_data(&path).await
        };
        (Call::Get, read.await.map(|(data, stat)| Observed::Value(data.into(), stat.version)))
    } else {
        let set = client.set_data(&path, &value, version).await;
        let call = Call::Set { value, version: version.unwrap_or(-1) };
        (call, set.map(|stat| Observed::Version(stat.version)))
    };
    let observed =
        response.unwrap_or_else(|error| definite_error(&error).map_or(Observed::Unknown, Observed::Failed));
    (call, observed)
}

/// Uses all registers until stopped.
async fn use_registers(
    number: usize,
    addresses: String,
    began: Instant,
    stopped: watch::Receiver<bool>,
    responses: Arc<AtomicUsize>,
) -> Seen {
    let micros = || u64::try_from(began.elapsed().as_micros()).expect("a short test");
    let mut client = connect(&addresses).await;
    let mut versions = [None; REGISTERS];
    let (mut seen, mut random) = (Seen::new(), seeded(number));
    while !*stopped.borrow() {
        let register = random.random_range(0..REGISTERS);
        let value = Bytes::from(format!("{number}-{}", seen.len()));
        let version = versions[register].filter(|_| random.random());
        let from = micros();
        let (call, observed) = call(&client, register, random.random_ratio(1, 3), value, version).await;
        match &observed {
            Observed::Version(version) | Observed::Value(_, version) => versions[register] = Some(*version),
            Observed::Failed(_) => {}
            Observed::Unknown if client.state().is_terminated() => client = connect(&addresses).await,
            Observed::Unknown => {}
        }
        let to = if observed == Observed::Unknown { FOREVER } else { micros() };
        responses.fetch_add(usize::from(observed != Observed::Unknown), Ordering::Relaxed);
        // A read without a response constrains nothing.
        if (&call, &observed) != (&Call::Get, &Observed::Unknown) {
            seen.push((register, Entry { call, observed, from, to }));
        }
        tokio::time::sleep(PAUSE).await;
    }
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_are_linearizable_while_leaders_are_killed_and_paused() {
    let mut ensemble = Ensemble::form(&[]);
    let client = connect(&ensemble.addresses()).await;
    for register in 0..REGISTERS {
        client.create(&path(register), b"", &OPEN).await.expect("a new node");
    }
    let began = Instant::now();
    let (stop, stopped) = watch::channel(false);
    let responses = Arc::new(AtomicUsize::new(0));
    let wait_for_responses = || {
        let goal = responses.load(Ordering::Relaxed) + QUIET_RESPONSES;
        eventually("the registers are used", || responses.load(Ordering::Relaxed) >= goal);
    };
    let users: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let mut servers: Vec<&str> = ensemble.nodes.iter().map(|node| node.client.as_str()).collect();
            servers.rotate_left(number % 3);
            tokio::spawn(use_registers(number, servers.join(","), began, stopped.clone(), responses.clone()))
        })
        .collect();
    for round in 0..4 {
        wait_for_responses();
        let leader = ensemble.wait_for_leader();
        if round % 2 == 0 {
            ensemble.nodes[leader].kill();
            ensemble.wait_for_leader();
            ensemble.nodes[leader].start();
        } else {
            ensemble.nodes[leader].signal(Signal::STOP);
            eventually("another one leads", || {
                (0..3).any(|at| at != leader && ensemble.nodes[at].mode() == "leader")
            });
            ensemble.nodes[leader].signal(Signal::CONT);
        }
    }
    wait_for_responses();
    stop.send(true).expect("the clients listen");
    let made = Entry { call: Call::Create(Bytes::new()), observed: Observed::Version(0), from: 0, to: 0 };
    let mut histories = vec![vec![made]; REGISTERS];
    for user in users {
        for (register, entry) in user.await.expect("a client ends well") {
            histories[register].push(entry);
        }
    }
    for history in &histories {
        let responded = history.iter().filter(|entry| entry.observed != Observed::Unknown).count();
        eprintln!("{} calls, {responded} of them with a response", history.len());
        assert!(responded > 50, "the registers were hardly used");
        assert_eq!(search(history), Verdict::Linearizable, "{history:#?}");
    }
}
