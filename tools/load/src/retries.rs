//! Lets a follower wait for the brokers or the store.

use std::time::Duration;

use loggos_runtime::telemetry;
use tokio::sync::watch;

const PAUSE: Duration = Duration::from_secs(2);

/// The waits of one piece of work.
#[derive(Default)]
pub struct Retries {
    last_message: String,
}

impl Retries {
    /// Prints `message`, unless it is that of the last wait, and pauses as [`pause`] does.
    pub async fn wait(&mut self, message: String, stop: &mut watch::Receiver<bool>) -> bool {
        if message != self.last_message {
            telemetry::complain(&message);
            self.last_message = message;
        }
        pause(stop).await
    }
}

/// Pauses before the next attempt. Returns `false` if the run is stopped.
pub async fn pause(stop: &mut watch::Receiver<bool>) -> bool {
    pause_for(PAUSE, stop).await
}

/// As [`pause`], for `duration`.
pub async fn pause_for(duration: Duration, stop: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        () = tokio::time::sleep(duration) => true,
        _ = stop.wait_for(|stop| *stop) => false,
    }
}
