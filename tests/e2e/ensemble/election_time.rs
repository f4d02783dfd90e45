//! How long writes wait when an ensemble loses its leader: a follower's client keeps writing, and the first
//! write that began after the loss is timed. The figures are printed; `make failover` takes 50 of each kind.

use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Ensemble, eventually};
use rustix::process::Signal;
use zookeeper_client::Error;

use crate::support::tree_client::{OPEN, connect};

fn rounds() -> usize {
    loggos_seeds::number("LOGGOS_FAIL_OVERS").unwrap_or(2) as usize
}

/// How a leader is lost, and how it comes back.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Killed,
    Paused,
}

/// One loss: from then until the first write is acknowledged that was begun after it.
async fn lose(ensemble: &mut Ensemble, loss: Loss, round: usize) -> Duration {
    let leader = ensemble.wait_for_leader();
    let follower = (leader + 1) % 3;
    let client = connect(&ensemble.nodes[follower].client).await;
    let path = |number: usize| format!("/{loss:?}-{round}-{number}");
    for number in 0..5 {
        client.create(&path(number), b"", &OPEN).await.expect("an ensemble with a leader");
    }
    match loss {
        Loss::Killed => ensemble.nodes[leader].kill(),
        Loss::Paused => ensemble.nodes[leader].signal(Signal::STOP),
    }
    let lost = Instant::now();
    match client.create(&path(5), b"", &OPEN).await {
        Ok(_) | Err(Error::NodeExists) => {}
        Err(error) => panic!("a follower keeps its clients over a fail-over: {error}"),
    }
    let waited = lost.elapsed();
    assert!(waited < DEADLINE);
    match loss {
        Loss::Killed => ensemble.nodes[leader].start(),
        Loss::Paused => ensemble.nodes[leader].signal(Signal::CONT),
    }
    eventually("all three are there again", || {
        let modes: Vec<String> = ensemble.nodes.iter().map(|node| node.mode()).collect();
        modes.iter().filter(|mode| *mode == "follower").count() == 2
    });
    waited
}

async fn distribution(loss: Loss) {
    let mut ensemble = Ensemble::form(&[]);
    let mut waits = Vec::new();
    for round in 0..rounds() {
        waits.push(lose(&mut ensemble, loss, round).await);
    }
    waits.sort_unstable();
    let at = |share: f64| waits[((waits.len() - 1) as f64 * share).round() as usize].as_millis();
    eprintln!(
        "leader {loss:?} {} times, ms until a write is acknowledged: p50 {}, p90 {}, p99 {}, most {}",
        waits.len(),
        at(0.5),
        at(0.9),
        at(0.99),
        at(1.0)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fail_over_after_a_kill() {
    distribution(Loss::Killed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fail_over_after_a_pause() {
    distribution(Loss::Paused).await;
}
