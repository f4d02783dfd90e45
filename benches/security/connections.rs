//! New connections: handshakes, logins, and a load of both. Each connection includes one ApiVersions request.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use loggos_benches::table::Figures;
use loggos_client::{Connection, Message, Producer, ProducerConfig, Security};
use tokio::time::{Instant, sleep_until};

use crate::secured::{Outcome, Secured, TIMEOUT, USER};

/// Connections that are opened at a time; fewer than the session tickets that a client keeps.
const PARALLEL: usize = 4;
/// How long a bystander's latency is sampled.
const WINDOW: Duration = Duration::from_secs(3);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

async fn open(address: String, security: Security) -> Outcome<Connection> {
    Ok(Connection::open_with_security(&address, "bench", &security, Instant::now() + TIMEOUT).await?)
}

async fn open_and_close(address: &str, clients: &[Security]) -> Outcome<()> {
    let opened = stream::iter(clients).map(|client| tokio::spawn(open(address.to_owned(), client.clone())));
    opened.buffer_unordered(PARALLEL).map(|joined| joined?.map(drop)).try_collect().await
}

async fn note_rate(
    broker: &Secured,
    name: &str,
    address: &str,
    clients: &[Security],
    figures: &mut Figures,
) -> Outcome<()> {
    let (cost, count) = (broker.cost(open_and_close(address, clients)).await?, clients.len() as f64);
    figures.note(format!("{name}: per second"), count / cost.elapsed);
    figures.note(format!("{name}: broker CPU, µs"), cost.broker_cpu * 1e6 / count);
    Ok(())
}

pub async fn handshakes(broker: &Secured, count: usize, figures: &mut Figures) -> Outcome<()> {
    for (name, address, resumes) in [
        ("full handshake, P-256", &broker.p256, false),
        ("full handshake, RSA-2048", &broker.rsa, false),
        ("handshake with resumption on, RSA-2048", &broker.rsa, true),
    ] {
        let clients = vec![broker.tls(resumes); count];
        // Warms a JVM up.
        open_and_close(address, &clients).await?;
        note_rate(broker, name, address, &clients, figures).await?;
    }
    Ok(())
}

pub async fn logins(broker: &Secured, count: usize, figures: &mut Figures) -> Outcome<()> {
    for (name, client) in
        [("TLS and SCRAM-SHA-512", broker.scram()), ("TLS and PLAIN, repeated", broker.plain(USER))]
    {
        let clients = vec![client; count];
        open_and_close(&broker.p256, &clients).await?;
        note_rate(broker, name, &broker.p256, &clients, figures).await?;
    }
    let clients: Vec<_> = broker.fresh_users.iter().map(|user| broker.plain(user)).collect();
    note_rate(broker, "TLS and PLAIN, a user's first", &broker.p256, &clients, figures).await
}

pub async fn load(broker: &Secured, count: usize, figures: &mut Figures) -> Outcome<()> {
    let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::new(&broker.p256) };
    let bystander = Producer::with_security(config, broker.scram());
    p99_ms(&bystander).await?;
    figures.note("a producer's p99 when quiet, ms", p99_ms(&bystander).await?);

    let (memory, began) = (broker.memory_kib()?, Instant::now());
    // On a thread of their own, so that the bystander does not queue behind them in this process. Its
    // priority is low, because real clients have processors of their own.
    let crowd = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(loggos_scheduler::lower_priority)
        .enable_all()
        .build()?;
    let client = broker.plain(USER);
    let opening: Vec<_> =
        (0..count).map(|_| crowd.spawn(open(broker.p256.clone(), client.clone()))).collect();
    let opening = async { (futures::future::join_all(opening).await, began.elapsed()) };
    let ((opened, elapsed), p99) = tokio::join!(opening, p99_ms(&bystander));
    let (connected, memory_after) = (opened.iter().flatten().flatten().count(), broker.memory_kib());
    crowd.shutdown_background();
    figures.note("its p99 in the first 3 s of a storm, ms", p99?);
    figures.note(format!("storm of {count} logins: seconds"), elapsed.as_secs_f64());
    figures.note(format!("storm of {count} logins: failed"), (count - connected) as f64);
    figures.note("memory per idle TLS connection, KiB", (memory_after? - memory) / connected as f64);
    Ok(())
}

/// Latency counts from when a record was due, so that a stall delays every sample in it.
async fn p99_ms(producer: &Producer) -> Outcome<f64> {
    let began = Instant::now();
    let schedule =
        (0..).map(|number| began + SAMPLE_INTERVAL * number).take_while(|due| *due < began + WINDOW);
    let samples = schedule.map(|due| async move {
        sleep_until(due).await;
        producer.send_one("bench-latency", Message::of("sample")).await.map(|_| due.elapsed())
    });
    let mut latencies = Histogram::<u64>::new(3)?;
    for latency in futures::future::try_join_all(samples).await? {
        latencies.record(latency.as_micros() as u64)?;
    }
    Ok(latencies.value_at_quantile(0.99) as f64 / 1e3)
}
