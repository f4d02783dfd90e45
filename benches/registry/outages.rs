//! How long clients wait when a leader steps down or dies, and when servers restart.

use std::time::{Duration, Instant};

use loggos_benches::ensemble::Ensemble;
use loggos_benches::table::Figures;

use crate::loads::{self, Writer};
use crate::{Failure, LASTING, SMALL, TIMEOUT, connect};

/// Leadership is transferred ten times, while a client of each server writes.
pub async fn transfer(ensemble: &Ensemble, figures: &mut Figures) -> Result<(), Failure> {
    const TRANSFERS: usize = 10;
    const PAUSE: Duration = Duration::from_secs(1);
    let mut writers = Vec::new();
    for address in ensemble.addresses().split(',') {
        writers.push(Writer::start(address).await?);
    }
    let mut begun = Vec::with_capacity(TRANSFERS);
    for _ in 0..TRANSFERS {
        tokio::time::sleep(PAUSE).await;
        let before = ensemble.leader();
        begun.push(Instant::now());
        ensemble.transfer()?;
        tokio::time::sleep(PAUSE).await;
        if ensemble.leader() == before {
            return Err("the lead wasn't given to another server".into());
        }
    }
    let mut writes = Vec::new();
    for writer in writers {
        writes.extend(writer.end().await?);
    }
    for from in begun {
        let meanwhile = writes.iter().filter(|write| write.is_within(from, from + PAUSE));
        let longest =
            meanwhile.map(|write| write.took).max().ok_or("no write while the lead was given away")?;
        figures
            .note("lead given to another server: longest wait of a write, ms", longest.as_secs_f64() * 1e3);
    }
    Ok(())
}

/// From the leader's death to the first write that is acknowledged.
pub async fn fail_over(ensemble: &mut Ensemble, figures: &mut Figures) -> Result<(), Failure> {
    let leader = ensemble.leader().ok_or("nobody leads")?;
    ensemble.kill(leader);
    let began = Instant::now();
    let addresses = ensemble.addresses();
    until_done(|| async {
        let client = connect(&addresses).await?;
        client.create(&format!("/after-{}", rand::random::<u32>()), &[], &LASTING).await?;
        Ok(())
    })
    .await?;
    figures.note("leader killed, to the first acknowledged write, ms", began.elapsed().as_secs_f64() * 1e3);
    Ok(())
}

/// Nodes are created while a server is down. Measures from its start until it serves the last one.
pub async fn rejoin(ensemble: &mut Ensemble, nodes: usize, figures: &mut Figures) -> Result<(), Failure> {
    let behind = (ensemble.leader().ok_or("nobody leads")? + 1) % ensemble.size();
    ensemble.stop(behind)?;
    loads::create(ensemble, nodes).await?;
    connect(&ensemble.addresses()).await?.create("/last", &[], &LASTING).await?;
    let began = Instant::now();
    ensemble.restart(behind)?;
    let address = ensemble.address(behind);
    until_done(|| async {
        let client = connect(&address).await?;
        client.sync("/last").await?;
        client.get_data("/last").await?;
        Ok(())
    })
    .await?;
    let took = began.elapsed().as_secs_f64();
    figures.note(format!("a server starts that missed {nodes} writes: to a read of the last one, s"), took);
    Ok(())
}

/// All servers restart. Measures the time until one serves a read and a write, and the memory per node.
/// `empty` is each server's memory before there were nodes.
pub async fn cold_start(
    ensemble: &mut Ensemble,
    nodes: usize,
    empty: &[f64],
    figures: &mut Figures,
) -> Result<(), Failure> {
    connect(&ensemble.addresses()).await?.create("/kept", &[], &LASTING).await?;
    for server in 0..ensemble.size() {
        ensemble.stop(server)?;
    }
    let began = Instant::now();
    for server in 0..ensemble.size() {
        ensemble.restart(server)?;
    }
    let addresses = ensemble.addresses();
    until_done(|| async {
        let client = connect(&addresses).await?;
        client.get_data("/kept").await?;
        client.set_data("/kept", &[b'x'; SMALL], None).await?;
        Ok(())
    })
    .await?;
    let name = format!("all servers start with {nodes} nodes of {SMALL} B");
    figures.note(format!("{name}: to a read and a write, s"), began.elapsed().as_secs_f64());
    ensemble.wait_for_all()?;
    let grown = ensemble.memory_mib().iter().sum::<f64>() - empty.iter().sum::<f64>();
    let each = grown * 1024.0 * 1024.0 / (ensemble.size() * nodes) as f64;
    figures.note(format!("{name}: resident bytes of a server for each"), each);
    Ok(())
}

/// Retries so often that no client's back-off is measured.
async fn until_done<F>(attempt: impl Fn() -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match tokio::time::timeout(Duration::from_millis(500), attempt()).await {
            Ok(Ok(())) => return Ok(()),
            outcome if Instant::now() > deadline => {
                return Err(format!("not done within {TIMEOUT:?}: {outcome:?}").into());
            }
            _ => {}
        }
    }
}
