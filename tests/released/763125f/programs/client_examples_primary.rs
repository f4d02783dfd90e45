//! Elects a primary, which increments a counter in a file that rejects the writes of former primaries.
//!
//! `cargo run --example primary -- 127.0.0.1:2181 counter.txt`
//!
//! Start two. Pause the primary with Ctrl-Z until the other has taken over, and resume it with `fg`.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::error::Error;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use loggos_client::lock::{Held, Highest, LockError, LockOptions, LockService, Sequencer, SequencerError};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let coordinator = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:2181".to_owned());
    let file = std::path::absolute(std::env::args().nth(2).as_deref().unwrap_or("counter.txt"))?;
    let service = LockService::connect(&coordinator, LockOptions::default()).await?;
    let (election, name) = (service.election("/counter/primary")?, std::process::id().to_string());
    loop {
        println!("standby");
        match election.lead(name.as_bytes(), Duration::MAX).await {
            Ok(leadership) => serve(&leadership, &file).await?,
            Err(LockError::SessionLost) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Writes until the leadership is lost.
async fn serve(leadership: &Held, file: &Path) -> Result<(), Box<dyn Error>> {
    const WORK: Duration = Duration::from_secs(1);
    loop {
        // In jeopardy the primary waits, because its session may still recover.
        while !leadership.is_held() {
            if tokio::time::timeout(WORK, leadership.lost()).await.is_ok() {
                return Ok(());
            }
        }
        // A pause here outdates the check above. Only the store can notice that.
        tokio::time::sleep(WORK).await;
        match increment(file, leadership.sequencer()) {
            Ok(count) => println!("primary: wrote {count}"),
            Err(error) if matches!(error.downcast_ref(), Some(SequencerError::Stale { .. })) => {
                println!("fenced: {error}");
                return Ok(());
            }
            Err(error) => return Err(error),
        }
    }
}

/// The store's side, usually another server. It checks the sequencer and stores it with the data, atomically.
fn increment(file: &Path, sequencer: &Sequencer) -> Result<u64, Box<dyn Error>> {
    let directory = File::open(file.parent().ok_or("the path names no file")?)?;
    directory.lock()?;
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => "0\n".to_owned(),
        text => text?,
    };
    let (count, highest) = text.split_once('\n').ok_or("the file holds no counter")?;
    let (count, mut highest) = (count.parse::<u64>()? + 1, Highest::from_text(highest)?);
    highest.admit(sequencer)?;
    let temporary = file.with_added_extension("new");
    let mut new = File::create(&temporary)?;
    write!(new, "{count}\n{}", highest.to_text())?;
    new.sync_all()?;
    fs::rename(temporary, file)?;
    directory.sync_all()?;
    Ok(count)
}
