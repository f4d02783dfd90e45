//! Running as a systemd service: readiness notifications, and log priorities for the journal.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::Level;

static ARE_NOTIFICATIONS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Keeps this process from notifying systemd, whatever its environment says.
pub fn disable_notifications() {
    ARE_NOTIFICATIONS_DISABLED.store(true, Ordering::Release);
}

/// Sends `state` as sd_notify(3) does, if the unit has `Type=notify`.
pub fn notify(state: &str) {
    if ARE_NOTIFICATIONS_DISABLED.load(Ordering::Acquire) {
        return;
    }

    let Ok(path) = std::env::var("NOTIFY_SOCKET") else { return };
    let send = || {
        let address = match path.strip_prefix('@') {
            Some(name) => loggos_platform::socket::abstract_address(name)?,
            None => SocketAddr::from_pathname(&path)?,
        };
        UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)
    };
    if let Err(error) = send() {
        tracing::warn!(%error, "can't notify systemd; it will show an outdated state");
    }
}

/// Reports that the shutdown has begun.
pub fn notify_stopping() {
    notify("STOPPING=1");
}

/// Whether standard error leads to the journal. The variable alone is not enough, since child processes
/// inherit it.
pub(crate) fn is_stderr_journal() -> bool {
    let stream = rustix::fs::fstat(io::stderr()).map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino));
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| Ok(journal) == stream)
}

/// The syslog priority with which a line for the journal begins.
pub(crate) fn priority_prefix(level: Level) -> &'static [u8] {
    match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    }
}
