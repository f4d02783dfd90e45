//! The inputs, the spool and the sender of one configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_client::{Producer, Security};
use loggos_runtime::options;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::config::{Config, Key};
use crate::error::AgentError;
use crate::item::{ItemBatch, Origin, Stamp};
use crate::listener::{self, Format};
use crate::position::Positions;
use crate::sender::{Inputs, Sender};
use crate::sockets::{self, Outlet};
use crate::spool::Spool;
use crate::status::{self, Status};
use crate::{file_system, files, host_metrics, journal};

/// Batches between an input and the sender.
const QUEUED_BATCHES: usize = 4;

pub struct Pipeline {
    pub status: Arc<Status>,
    /// The addresses of its sockets.
    pub listeners: Vec<String>,
    sender: Sender,
    inputs: Inputs,
    once: bool,
    halt: Halt,
}

/// Ends the thread that follows the files when it is dropped.
#[derive(Default)]
struct Halt(Arc<AtomicBool>);

impl Drop for Halt {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl Pipeline {
    /// Opens the state directory and starts the inputs, whose tasks go into `tasks`.
    pub async fn start(
        config: Config,
        security: Security,
        once: bool,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, AgentError> {
        let config = Arc::new(config);
        let status = Arc::new(Status::default());
        let halt = Halt::default();

        let (mut positions, clean) = Positions::open(&config.state_dir)
            .map_err(|error| AgentError::OpenPositions(config.state_dir.clone(), error))?;
        positions.import_numbered_journals(&config.journal);
        status::set(&status.unclean_start, u64::from(!clean));
        let spool = &config.spool;
        let spool =
            Spool::open(&config.state_dir.join("spool"), spool.max_bytes, spool.when_full, positions.spool())
                .map_err(|error| AgentError::OpenSpool(config.state_dir.clone(), error))?;

        let (files_to, files) = mpsc::channel(QUEUED_BATCHES);
        let (live_to, live) = mpsc::channel(QUEUED_BATCHES);
        let host = if config.host.is_empty() { machine_name() } else { config.host.clone() };
        let mut inputs = InputStarter { config: &config, host: &host, once, status: &status, tasks };
        let descriptors = file_system::descriptor_budget();
        if !config.files.is_empty() {
            let follower = files::Follower::new(
                &config,
                &host,
                positions.take_restored(),
                files_to.clone(),
                Arc::clone(&status),
                files::Run { once, stop: Arc::clone(&halt.0), descriptors },
            )?;
            std::thread::Builder::new()
                .name("tail".to_owned())
                .spawn(move || follower.run())
                .map_err(AgentError::Thread)?;
        }

        inputs.journals(&positions, &files_to);
        let listeners = inputs.live(&live_to).await?;
        drop((files_to, live_to));
        let producer = Producer::with_security(config.producer()?, security);

        let sender = Sender::new(config, producer, spool, positions, Arc::clone(&status), once);
        Ok(Self { status, listeners, sender, inputs: Inputs { files, live }, once, halt })
    }

    /// Ships until `--once` is done or `stop` is set.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), AgentError> {
        self.sender.run(self.inputs, stop).await?;
        drop(self.halt);
        if self.once { self.status.unread.check() } else { Ok(()) }
    }
}

struct InputStarter<'a> {
    config: &'a Arc<Config>,
    host: &'a str,
    once: bool,
    status: &'a Arc<Status>,
    tasks: &'a mut JoinSet<()>,
}

impl InputStarter<'_> {
    fn outlet(&self, topic: Option<&String>, path: &str, key: Key, to: &mpsc::Sender<ItemBatch>) -> Outlet {
        Outlet {
            stamp: Arc::new(Stamp::new(self.config.topic_of(topic), self.host, path, key)),
            batches: to.clone(),
            status: Arc::clone(self.status),
            limit: self.config.max_record_bytes,
        }
    }

    fn journals(&mut self, positions: &Positions, to: &mpsc::Sender<ItemBatch>) {
        for (index, options) in self.config.journal.iter().enumerate() {
            let cursor_key = options.cursor_key();
            let cursor = positions.journal(&cursor_key).map(str::to_owned);
            let follower = journal::Follower {
                options: options.clone(),
                input: format!("journal-{index}").into(),
                cursor_key: cursor_key.into(),
                topic: self.config.topic_of(options.topic.as_ref()),
                host: self.host.to_owned(),
                batches: to.clone(),
                status: Arc::clone(self.status),
                limit: self.config.max_record_bytes,
            };
            self.tasks.spawn(follower.run(cursor, self.once));
        }
    }

    /// Starts the inputs that can't be read twice. Returns the listeners' addresses.
    async fn live(&mut self, to: &mpsc::Sender<ItemBatch>) -> Result<Vec<String>, AgentError> {
        let mut addresses = Vec::new();
        if let Some(stdin) = &self.config.stdin {
            let outlet = self.outlet(stdin.topic.as_ref(), "stdin", stdin.key, to);
            std::thread::spawn(move || {
                if let Err(error) = sockets::read_stdin(&outlet) {
                    outlet.status.faults.report("stdin", format!("it can't be read any further: {error}"));
                }
            });
        }

        let lines = self.config.lines.iter().map(|listener| (listener, Format::Lines));
        let syslog = self.config.syslog.iter().map(|listener| (listener, Format::Syslog));
        for (listener, format) in lines.chain(syslog) {
            if self.once {
                tracing::info!(listen = listener.listen, "--once does not open this socket");
                continue;
            }
            let socket = listener::bind(&listener.listen, listener.mode, format).await?;
            addresses.push(socket.address());
            let outlet = self.outlet(listener.topic.as_ref(), &listener.listen, listener.key, to);
            self.tasks.spawn(sockets::serve(socket, format, outlet));
        }

        if let Some(metrics) = &self.config.metrics {
            let outlet = self.outlet(metrics.topic.as_ref(), "metrics", metrics.key, to);
            let interval = Duration::from_millis(metrics.interval_ms.max(100));
            self.tasks.spawn(ship_metrics(outlet, interval, self.once));
        }
        Ok(addresses)
    }
}

async fn ship_metrics(outlet: Outlet, interval: Duration, once: bool) {
    let mut ticks = tokio::time::interval(interval);
    let mut number = 0;
    loop {
        ticks.tick().await;
        let statistics = loggos_platform::machine::statistics().expect("only Linux accepts this input");
        status::add(&outlet.status.records_read, 1);
        let item = outlet.stamp.item(
            host_metrics::sample(&statistics).into(),
            number,
            options::now(),
            None,
            Origin::None,
        );
        number += 1;
        if outlet.batches.send(vec![item]).await.is_err() || once {
            return;
        }
    }
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
