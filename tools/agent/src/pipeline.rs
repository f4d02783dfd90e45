//! The inputs, the spools and the sender of one configuration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_client::{Producer, Security};
use loggos_protocol::ids::TopicName;
use loggos_runtime::options;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::config::{Config, Key};
use crate::error::AgentError;
use crate::item::{Origin, Stamp};
use crate::listener::{self, Format};
use crate::outbox::Outbox;
use crate::position::Positions;
use crate::sender::Sender;
use crate::sockets::{self, Outlet};
use crate::spool::topics::Spools;
use crate::status::{self, Status};
use crate::topic_sender::{Inlets, Link, QUEUED_BATCHES, TopicSender};
use crate::{file_system, files, host_metrics, journal};

pub struct Pipeline {
    pub status: Arc<Status>,
    /// The addresses of its sockets.
    pub listeners: Vec<String>,
    sender: Sender,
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
        let Spools { spools, budget } = Spools::open(&config, &positions)
            .map_err(|error| AgentError::OpenSpool(config.state_dir.clone(), error))?;

        let mut topics = Vec::new();
        let mut inlets = BTreeMap::new();
        for (topic, spool) in spools {
            let (sender, to) = TopicSender::new(topic.clone(), spool, &status);
            topics.push(sender);
            inlets.insert(topic, to);
        }

        let (checkpoints_to, checkpoints) = mpsc::channel(QUEUED_BATCHES);
        let host = if config.host.is_empty() { machine_name() } else { config.host.clone() };
        let mut inputs =
            InputStarter { config: &config, host: &host, once, status: &status, inlets: &inlets, tasks };
        let descriptors = file_system::descriptor_budget();
        if !config.files.is_empty() {
            let follower = files::Follower::new(
                &config,
                &host,
                positions.take_restored(),
                Outbox::new(
                    inlets.iter().map(|(topic, to)| (topic.clone(), to.files.clone())),
                    checkpoints_to,
                ),
                Arc::clone(&status),
                files::Run { once, stop: Arc::clone(&halt.0), descriptors },
            )?;
            std::thread::Builder::new()
                .name("tail".to_owned())
                .spawn(move || follower.run())
                .map_err(AgentError::Thread)?;
        }

        inputs.journals(&positions);
        let listeners = inputs.live().await?;
        let producer = Producer::with_security(config.producer()?, security);

        let link = Link::new(config, producer, Arc::clone(&status));
        let sender = Sender::new(link, topics, budget, positions, checkpoints, once);
        Ok(Self { status, listeners, sender, once, halt })
    }

    /// Ships until `--once` is done or `stop` is set.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), AgentError> {
        self.sender.run(stop).await?;
        drop(self.halt);
        if self.once { self.status.unread.check() } else { Ok(()) }
    }
}

struct InputStarter<'a> {
    config: &'a Arc<Config>,
    host: &'a str,
    once: bool,
    status: &'a Arc<Status>,
    /// Has the topic of every input.
    inlets: &'a BTreeMap<TopicName, Inlets>,
    tasks: &'a mut JoinSet<()>,
}

impl InputStarter<'_> {
    fn outlet(&self, topic: Option<&String>, path: &str, key: Key) -> Outlet {
        let topic = self.config.topic_of(topic);
        let inlets = &self.inlets[&topic];
        Outlet {
            stamp: Arc::new(Stamp::new(topic, self.host, path, key)),
            batches: inlets.live.clone(),
            is_spool_full: Arc::clone(&inlets.is_spool_full),
            status: Arc::clone(self.status),
            limit: self.config.max_record_bytes,
        }
    }

    fn journals(&mut self, positions: &Positions) {
        for (index, options) in self.config.journal.iter().enumerate() {
            let cursor_key = options.cursor_key();
            let cursor = positions.journal(&cursor_key).map(str::to_owned);
            let topic = self.config.topic_of(options.topic.as_ref());
            let follower = journal::Follower {
                options: options.clone(),
                input: format!("journal-{index}").into(),
                cursor_key: cursor_key.into(),
                batches: self.inlets[&topic].files.clone(),
                topic,
                host: self.host.to_owned(),
                status: Arc::clone(self.status),
                limit: self.config.max_record_bytes,
            };
            self.tasks.spawn(follower.run(cursor, self.once));
        }
    }

    /// Starts the inputs that can't be read twice. Returns the listeners' addresses.
    async fn live(&mut self) -> Result<Vec<String>, AgentError> {
        let mut addresses = Vec::new();
        if let Some(stdin) = &self.config.stdin {
            let outlet = self.outlet(stdin.topic.as_ref(), "stdin", stdin.key);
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
            let outlet = self.outlet(listener.topic.as_ref(), &listener.listen, listener.key);
            self.tasks.spawn(sockets::serve(socket, format, outlet));
        }

        if let Some(metrics) = &self.config.metrics {
            let outlet = self.outlet(metrics.topic.as_ref(), "metrics", metrics.key);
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
