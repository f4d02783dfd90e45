//! The lock service's consistent cache: reads with and without it, and what it costs a writer.

use std::hint::black_box;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use loggos_benches::table::Figures;
use loggos_client::lock::{LockOptions, LockService};

use crate::loads::Span;
use crate::{Failure, SMALL, TIMEOUT};

const PATH: &str = "/cached";
const WRITES: u32 = 50;
/// Reads between two looks at the clock.
const BATCH: u32 = 100;

pub async fn all(addresses: &str, time: Span, figures: &mut Figures) -> Result<(), Failure> {
    let connect = || LockService::connect(addresses, LockOptions::default());
    let service = connect().await?;
    let cache = service.cache(PATH);
    cache.create(&[b'x'; SMALL], TIMEOUT).await?;
    let uncached = rate(time, async || Ok(service.session().get(PATH).await?)).await?;
    let cached = rate(time, async || Ok(cache.get(TIMEOUT).await?)).await?;
    figures.note("lone uncached reads without a sync, a second", uncached);
    figures.note("lone cached reads a second", cached);
    figures.note("cached against uncached reads, times", cached / uncached);
    for count in [0, 1, 100] {
        let services = try_join_all((0..count).map(|_| connect())).await?;
        let readers: Vec<_> = services.iter().map(|service| service.cache(PATH)).collect();
        let mut took = Duration::ZERO;
        for _ in 0..WRITES {
            try_join_all(readers.iter().map(|reader| reader.get(TIMEOUT))).await?;
            let began = Instant::now();
            cache.set(&[b'y'; SMALL], None, TIMEOUT).await?;
            took += began.elapsed();
        }
        figures.note(
            format!("a write that invalidates {count} caches, ms"),
            (took / WRITES).as_secs_f64() * 1e3,
        );
    }
    Ok(())
}

async fn rate<T>(time: Span, read: impl AsyncFn() -> Result<T, Failure>) -> Result<f64, Failure> {
    let mut rate = 0.0;
    for length in [time.warm, time.counts] {
        let (began, mut count) = (Instant::now(), 0.0);
        while began.elapsed() < length {
            for _ in 0..BATCH {
                black_box(read().await?);
            }
            count += f64::from(BATCH);
        }
        rate = count / began.elapsed().as_secs_f64();
    }
    Ok(rate)
}
