//! The disk and the processors, without a broker.

use std::io;
use std::path::Path;
use std::time::Instant;

use loggos_platform::file::{Volatile, volatile_kind};
use loggos_storage::disk::FsDisk;
use loggos_storage::probe::{ScratchFile, incompressible};

use super::report::DiskFigures;
use super::workload::{APPEND_BYTES, Budget, FILES, RECORD_BYTES, time_lone_writes};

/// Measures durable appends in `dir`.
pub fn disk(dir: &Path, budget: Budget) -> io::Result<DiskFigures> {
    let bytes = &incompressible(APPEND_BYTES);
    let create = |number: usize| ScratchFile::create(&FsDisk, &dir.join(number.to_string()));

    let mut small = create(FILES)?;
    let latency = time_lone_writes(|| small.append(bytes.slice(..RECORD_BYTES)))?;

    let mut files = (0..FILES).map(create).collect::<io::Result<Vec<_>>>()?;
    let mut fill_all = |budget: Budget| {
        let fill = move |file: &mut ScratchFile| -> io::Result<usize> {
            budget.appends(FILES).map(|_| file.append(bytes.clone()).map(|()| APPEND_BYTES)).sum()
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = files.iter_mut().map(|file| scope.spawn(move || fill(file))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().map_err(|_| io::Error::other("a writer panicked"))?)
                .sum::<io::Result<usize>>()
        })
    };

    fill_all(budget.warm_up())?;
    let began = Instant::now();
    let written = fill_all(budget)?;
    Ok(DiskFigures { bytes_per_second: written as f64 / began.elapsed().as_secs_f64(), latency })
}

pub fn is_memory(dir: &Path) -> bool {
    matches!(volatile_kind(dir), Ok(Some(Volatile::Tmpfs)))
}

pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
