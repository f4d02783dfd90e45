//! `--once-per`. The last start is a persistent child of the lock's node, which also keeps that container
//! from being deleted. All times are creation times of nodes, so no contender's clock matters.

use std::time::Duration;

use loggos_client::lock::Sequencer;
use loggos_registry::{Op, RegistryError, Session};

use super::RETRY_PAUSE;

/// The child that holds the sequencer of the last start. Contenders ignore its name.
const LAST_START: &str = "last-start";

/// Records that the holder's command starts now, unless it isn't due. Returns whether it is.
pub async fn record_start(
    session: &Session,
    sequencer: &Sequencer,
    period: Duration,
) -> Result<bool, RegistryError> {
    loop {
        match try_record_start(session, sequencer, period).await {
            Err(error) if error.retriable() => tokio::time::sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}

async fn try_record_start(
    session: &Session,
    sequencer: &Sequencer,
    period: Duration,
) -> Result<bool, RegistryError> {
    let path = format!("{}/{LAST_START}", sequencer.lock);
    let own = sequencer.to_string().into_bytes();
    // The check keeps a former holder from recording a start, so the node can't change under this holder.
    let mut ops = vec![sequencer.check()];

    if let Some(last) = session.get_latest(&path).await? {
        if last.data == own {
            // The response to an earlier attempt was lost.
            return Ok(true);
        }

        // The period ends at this contender's arrival. Otherwise all who have waited for a command that takes
        // longer than the period would repeat it.
        let has_waited_for_it = last.created > sequencer.generation;
        let started = session.created_at(&path).await?.ok_or(RegistryError::Absent)?;
        let arrived = session.created_at(&sequencer.path()).await?.ok_or(RegistryError::Absent)?;
        if has_waited_for_it || is_within(period, started.raw(), arrived.raw()) {
            return Ok(false);
        }

        ops.push(Op::Delete { path: path.clone(), version: None });
    }

    ops.push(Op::create(path, own));
    session.multi(&ops).await?;
    Ok(true)
}

/// A start that lies further in the future than the period was recorded by a wrong clock, and must not
/// suppress the command until then.
fn is_within(period: Duration, started_ms: i64, arrived_ms: i64) -> bool {
    Duration::from_millis(arrived_ms.abs_diff(started_ms)) < period
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_period_ends_on_time_even_after_the_clock_was_set_back() {
        let period = Duration::from_secs(60);
        for (arrived_ms, expected) in [(100_000, true), (159_999, true), (160_000, false), (99_000, true)] {
            assert_eq!(is_within(period, 100_000, arrived_ms), expected, "{arrived_ms}");
        }
        assert!(!is_within(period, i64::MAX, 100_000));
    }
}
