//! A single coordination server as a process.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::support::process::{DEADLINE, binary, free_port};

/// A coordination server of ours, alone.
pub struct Coordinator {
    child: Option<Child>,
    port: u16,
    dir: TempDir,
}

impl Coordinator {
    pub fn start() -> Self {
        let dir = TempDir::with_prefix("loggos-locks-").expect("a temporary directory");
        let mut coordinator = Self { child: None, port: free_port(), dir };
        coordinator.run();
        coordinator
    }

    pub fn run(&mut self) {
        let child = Command::new(binary())
            .args(["coordinator", "--data-dir"])
            .arg(self.dir.path())
            .args(["--coordinator-listen", &self.address()])
            .args(["--peer-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary starts");
        self.child = Some(child);
        let deadline = Instant::now() + DEADLINE;
        while TcpStream::connect(self.address()).is_err() {
            assert!(Instant::now() < deadline, "the coordinator isn't up");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("it runs");
        child.kill().expect("a killable child");
        child.wait().expect("a killed child ends");
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}
