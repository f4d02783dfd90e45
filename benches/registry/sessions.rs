//! Sessions that open, idle, watch and expire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt};
use loggos_benches::ensemble::Ensemble;
use loggos_benches::kernel;
use loggos_benches::load::latencies;
use loggos_benches::table::Figures;
use zookeeper_client::{Client, Connector, OneshotWatcher};

use crate::bare_server::BareServer;
use crate::loads::{Span, Writer};
use crate::{Failure, LASTING, PASSING, SMALL, TIMEOUT, connect, connector};

/// Sessions that are opened at a time.
const AT_A_TIME: usize = 50;

/// A session with an ephemeral node, one after the other on eight tasks.
pub async fn churn(ensemble: &Ensemble, time: Span, figures: &mut Figures) -> Result<(), Failure> {
    let (addresses, from) = (Arc::new(ensemble.addresses()), Instant::now() + time.warm);
    let end = from + time.counts;
    let tasks: Vec<_> = (0..8)
        .map(|number| {
            let addresses = Arc::clone(&addresses);
            tokio::spawn(async move {
                let (mut count, mut made) = (0_u64, 0_u64);
                while Instant::now() < end {
                    let client = connect(&addresses).await?;
                    client.create(&format!("/churn-{number}-{made}"), &[], &PASSING).await?;
                    drop(client);
                    made += 1;
                    count += u64::from(Instant::now() >= from);
                }
                Ok::<_, Failure>(count)
            })
        })
        .collect();
    tokio::time::sleep_until(from.into()).await;
    let before = ensemble.cpu_time();
    tokio::time::sleep_until(end.into()).await;
    let used = (ensemble.cpu_time() - before).as_secs_f64();
    let mut total = 0;
    for task in tasks {
        total += task.await??;
    }
    let name = "sessions with an ephemeral node, begun and ended";
    figures.note(format!("{name} a second"), total as f64 / time.counts.as_secs_f64());
    figures.note(format!("{name}: CPU µs of all servers"), used * 1e6 / total.max(1) as f64);
    Ok(())
}

/// A hundred nodes, many watchers: from the first change to the last event.
pub async fn fan_out(ensemble: &Ensemble, watchers: usize, figures: &mut Figures) -> Result<(), Failure> {
    const PER_CLIENT: usize = 100;
    let writer = connect(&ensemble.addresses()).await?;
    // Each client watches its own name of the node through its own watcher: one event per connection and
    // path.
    let mut waiting = Vec::new();
    let mut clients = Vec::new();
    for _ in 0..watchers.div_ceil(PER_CLIENT) {
        clients.push(connect(&ensemble.addresses()).await?);
    }
    for number in 0..PER_CLIENT {
        writer.create(&format!("/watched-{number}"), &[], &LASTING).await?;
    }
    for client in &clients {
        client.sync("/").await?;
        for number in 0..PER_CLIENT {
            let (_, _, watcher) = client.get_and_watch_data(&format!("/watched-{number}")).await?;
            waiting.push(watcher);
        }
    }
    let began = Instant::now();
    for number in 0..PER_CLIENT {
        writer.set_data(&format!("/watched-{number}"), &[b'x'; SMALL], None).await?;
    }
    all_notified(waiting).await?;
    let took = began.elapsed().as_secs_f64() * 1e3;
    figures.note(format!("{watchers} watches of 100 nodes, all changed: to the last event, ms"), took);
    Ok(())
}

/// Many sessions watch one node: from its change to the last event.
pub async fn one_node(ensemble: &Ensemble, watchers: usize, figures: &mut Figures) -> Result<(), Failure> {
    let writer = connect(&ensemble.addresses()).await?;
    writer.create("/watched", &[], &LASTING).await?;
    let clients = open(&ensemble.addresses(), watchers, connector).await?;
    let watching = futures::stream::iter(&clients).map(|client| async {
        client.sync("/watched").await?;
        Ok::<_, Failure>(client.get_and_watch_data("/watched").await?.2)
    });
    let waiting: Vec<OneshotWatcher> = watching.buffer_unordered(AT_A_TIME).try_collect().await?;
    let began = Instant::now();
    writer.set_data("/watched", &[b'x'; SMALL], None).await?;
    all_notified(waiting).await?;
    let took = began.elapsed().as_secs_f64() * 1e3;
    figures.note(format!("one node, watched by {watchers} sessions: to the last event, ms"), took);
    part(ensemble, clients).await
}

async fn all_notified(waiting: Vec<OneshotWatcher>) -> Result<(), Failure> {
    let mut events: FuturesUnordered<_> = waiting.into_iter().map(OneshotWatcher::changed).collect();
    let last = async { while events.next().await.is_some() {} };
    Ok(tokio::time::timeout(TIMEOUT, last).await?)
}

/// The cost of idle sessions.
pub async fn idle(ensemble: &Ensemble, sessions: usize, figures: &mut Figures) -> Result<(), Failure> {
    let resident = || ensemble.memory_mib().into_iter().sum::<f64>();
    let (empty, began) = (resident(), Instant::now());
    let held = open(&ensemble.addresses(), sessions, connector).await?;
    let opened = sessions as f64 / began.elapsed().as_secs_f64();
    figures.note(format!("{sessions} sessions opened {AT_A_TIME} at a time: a second"), opened);
    figures.note(
        format!("{sessions} idle sessions: KiB of all servers for each"),
        (resident() - empty) * 1024.0 / sessions as f64,
    );
    let share = percent_of_a_core(|| ensemble.cpu_time()).await;
    figures.note(format!("{sessions} idle sessions: % of a core, all servers"), share);
    part(ensemble, held).await
}

/// What the same sessions cost servers that only respond to their pings.
pub async fn idle_bound(servers: usize, sessions: usize, figures: &mut Figures) -> Result<(), Failure> {
    let servers = (0..servers).map(|_| BareServer::start()).collect::<Result<Vec<_>, _>>()?;
    let addresses: Vec<_> = servers.iter().map(|server| server.address.as_str()).collect();
    let _held = open(&addresses.join(","), sessions, || connector().with_detached()).await?;
    let share =
        percent_of_a_core(|| servers.iter().map(|server| kernel::cpu_time(server.process.id())).sum()).await;
    figures.note(format!("{sessions} idle sessions: % of a core, bare epoll servers"), share);
    Ok(())
}

async fn percent_of_a_core(cpu_time: impl Fn() -> Duration) -> f64 {
    const WATCHED: Duration = Duration::from_secs(10);
    let before = cpu_time();
    tokio::time::sleep(WATCHED).await;
    (cpu_time() - before).as_secs_f64() / WATCHED.as_secs_f64() * 100.0
}

/// Sessions that all fall silent at once: the time from the first deletion of their ephemeral nodes to the
/// last, and the latency of other clients' writes meanwhile.
pub async fn expiry(ensemble: &Ensemble, sessions: usize, figures: &mut Figures) -> Result<(), Failure> {
    const EACH: usize = 5;
    const LOOK_EVERY: Duration = Duration::from_millis(2);
    let addresses = ensemble.addresses();
    let watcher = connect(&addresses).await?;
    watcher.create("/expiring", &[], &LASTING).await?;
    // Dropping them sends no close request.
    let silent = open(&addresses, sessions, || connector().with_detached()).await?;
    let nodes = silent.iter().enumerate().flat_map(|(at, client)| (0..EACH).map(move |n| (at, n, client)));
    let making = futures::stream::iter(nodes).map(|(at, number, client)| async move {
        client.create(&format!("/expiring/{at}-{number}"), &[], &PASSING).await
    });
    making.buffer_unordered(AT_A_TIME).try_for_each(|_| std::future::ready(Ok(()))).await?;
    let writer = Writer::start(&addresses).await?;
    futures::future::try_join_all(silent.iter().map(|client| client.check_stat("/"))).await?;
    drop(silent);
    let (deadline, mut first) = (Instant::now() + TIMEOUT, None);
    let last = loop {
        let left = watcher.check_stat("/expiring").await?.map_or(0, |stat| stat.num_children as usize);
        let now = Instant::now();
        if left < sessions * EACH {
            first.get_or_insert(now);
        }
        if left == 0 {
            break now;
        }
        if now > deadline {
            return Err(format!("{left} nodes of sessions that should have expired").into());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let (first, mut waits) = (first.unwrap_or(last), latencies());
    for write in writer.end().await?.iter().filter(|write| write.is_within(first, last)) {
        waits.saturating_record(write.took.as_micros() as u64);
    }
    let name = format!("{sessions} sessions with {EACH} ephemeral nodes each expire");
    figures.note(format!("{name}: first node to last, ms"), (last - first).as_secs_f64() * 1e3);
    figures.note(format!("{name}: p99 of a lone write, ms"), waits.value_at_quantile(0.99) as f64 / 1e3);
    Ok(())
}

async fn open(
    addresses: &str,
    sessions: usize,
    connector: impl Fn() -> Connector,
) -> Result<Vec<Client>, Failure> {
    let opening = futures::stream::iter(0..sessions).map(|_| connector().connect(addresses));
    let all = opening.buffer_unordered(AT_A_TIME).try_collect();
    Ok(tokio::time::timeout(TIMEOUT, all).await??)
}

/// Closes these sessions and waits for the servers, so that the next measurement is not disturbed.
async fn part(ensemble: &Ensemble, clients: Vec<Client>) -> Result<(), Failure> {
    let (left, deadline) = (ensemble.connections().saturating_sub(clients.len()), Instant::now() + TIMEOUT);
    drop(clients);
    while ensemble.connections() > left {
        if Instant::now() > deadline {
            return Err("connections don't end".into());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
