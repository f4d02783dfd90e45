//! A standalone `loggos coordinator`.

use std::net::{SocketAddr, TcpStream};

use tempfile::TempDir;

use crate::binary::{ANY_PORT, coordinator_command};
use crate::ports::free_address;
use crate::process::Process;
use crate::wait::eventually;

/// A coordinator without peers.
pub struct Coordinator {
    process: Option<Process>,
    address: SocketAddr,
    dir: TempDir,
}

impl Coordinator {
    /// Starts one on a free port and a new directory.
    pub fn start() -> Self {
        let dir = TempDir::with_prefix("loggos-coordinator-").expect("a temporary directory");
        let mut coordinator = Self { process: None, address: free_address(), dir };
        coordinator.restart();
        coordinator
    }

    /// Starts it again on the same port and directory, and waits until it accepts connections.
    pub fn restart(&mut self) {
        let mut command = coordinator_command(&[], self.dir.path(), &self.address(), ANY_PORT, ANY_PORT);
        self.process = Some(Process::start_watched(&mut command));
        eventually("the coordinator is up", || TcpStream::connect(self.address).is_ok());
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process.take().expect("a running coordinator").kill();
    }

    /// `host:port` for clients.
    pub fn address(&self) -> String {
        self.address.to_string()
    }
}
