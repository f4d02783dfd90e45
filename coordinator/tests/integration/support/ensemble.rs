//! Three servers of one ensemble in this process.

use std::path::Path;

use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions, ServerMode};
use loggos_harness::free_address;
use tempfile::TempDir;

use super::DEADLINE;

/// The servers; one that is stopped has no handle.
pub struct Ensemble {
    dir: TempDir,
    options: Vec<CoordinatorOptions>,
    pub handles: Vec<Option<CoordinatorHandle>>,
}

impl Ensemble {
    /// Forms an ensemble of three, with the default options as `change` modifies them.
    pub async fn form(change: impl Fn(&mut CoordinatorOptions)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let addresses = [(); 9].map(|()| free_address());
        let servers: Vec<String> = addresses[..3].iter().map(ToString::to_string).collect();
        let options = (0..3).map(|at| {
            let mut options = CoordinatorOptions {
                data_dir: dir.path().join(format!("server{at}")),
                client_listen: addresses[3 + at],
                peer_listen: addresses[at],
                bulk_listen: Some(addresses[6 + at]),
                servers: servers.clone(),
                ..CoordinatorOptions::default()
            };
            change(&mut options);
            options
        });
        let options: Vec<CoordinatorOptions> = options.collect();
        let starting = options.iter().cloned().map(CoordinationServer::start);
        let handles = futures::future::join_all(starting).await;
        let handles = handles.into_iter().map(|handle| Some(handle.expect("a server starts"))).collect();
        Self { dir, options, handles }
    }

    /// Where clients of a server connect.
    pub fn address(&self, at: usize) -> String {
        self.options[at].client_listen.to_string()
    }

    /// Where a server keeps everything.
    pub fn data_dir(&self, at: usize) -> &Path {
        assert!(self.options[at].data_dir.starts_with(self.dir.path()));
        &self.options[at].data_dir
    }

    /// Stops a server.
    pub async fn stop(&mut self, at: usize) {
        let handle = self.handles[at].take().expect("it runs");
        tokio::time::timeout(DEADLINE * 3, handle.shutdown()).await.expect("it stops in time");
    }

    /// Starts it again.
    pub async fn start(&mut self, at: usize) {
        self.handles[at] =
            Some(CoordinationServer::start(self.options[at].clone()).await.expect("it starts again"));
    }

    /// The id of a running server.
    pub async fn server_id(&self, at: usize) -> u16 {
        self.handles[at].as_ref().expect("it runs").operator().status().await.expect("it runs").server
    }

    /// The number of the server that leads.
    pub async fn leader(&self) -> usize {
        let deadline = std::time::Instant::now() + DEADLINE * 3;
        loop {
            for (at, handle) in self.handles.iter().enumerate() {
                let Some(handle) = handle else { continue };
                if handle.operator().status().await.is_some_and(|status| status.mode == ServerMode::Leader) {
                    return at;
                }
            }
            assert!(std::time::Instant::now() < deadline, "no leader");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
}
