//! The inputs, the spools and the sender of one configuration.

use std::collections::BTreeMap;
use std::io::PipeWriter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use std::time::{Duration, UNIX_EPOCH};

use loggos_client::{Producer, Security};
use loggos_protocol::ids::TopicName;
use loggos_runtime::options;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::config::{Config, Key};
use crate::error::AgentError;
use crate::filter::Filter;
use crate::handover::{self, Taker};
use crate::item::Stamp;
use crate::journal_selection::Selection;
use crate::leftover::Leftover;
use crate::outbox::Outbox;
use crate::position::Positions;
use crate::sender::{Sender, Stop};
use crate::socket_inputs::SocketInputs;
use crate::sockets::{self, Outlet};
use crate::spool::topics::Spools;
use crate::status::{self, Status};
use crate::text::Rules;
use crate::topic_sender::{Inlets, Link, QUEUED_BATCHES, TopicSender};
use crate::{file_system, files, headers, host_metrics, journal};

/// A shutdown reads and sends for at most this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
/// It gives sockets and stdin at least this long to hand over what they have received.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// It waits for acknowledgements until this long after its beginning. Docker kills a container after 10 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// It then waits this long for the thread that follows the files, which a hung file system may block.
const HALT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Pipeline {
    status: Arc<Status>,
    sender: Sender,
    once: bool,
    halt: Halt,
    running: Running,
}

/// Ends the thread that follows the files when it is dropped.
#[derive(Default)]
struct Halt {
    signals: Arc<files::Signals>,
    thread: Option<Thread>,
}

impl Halt {
    fn raise(&self, signal: &AtomicBool) {
        signal.store(true, Ordering::Release);
        if let Some(thread) = &self.thread {
            thread.unpark();
        }
    }
}

impl Drop for Halt {
    fn drop(&mut self) {
        self.raise(&self.signals.stop);
    }
}

/// The means by which a shutdown ends the inputs, and learns how far they have got.
#[derive(Default)]
struct Running {
    /// Tells the journals and the host metrics to finish.
    finishing: watch::Sender<bool>,
    /// Dropping it tells the thread that reads stdin to finish.
    stdin: Option<PipeWriter>,
    /// Each journal's name, and whether it was read to its end.
    journals: Vec<(Arc<str>, Arc<AtomicBool>)>,
    /// What the thread that follows the files has left when it ends.
    files: Option<oneshot::Receiver<Leftover>>,
}

/// What outlasts a reload.
#[derive(Default)]
pub struct KeptOpen {
    pub sockets: SocketInputs,
    files: Option<Taker>,
    /// Whether the process before this one has ended without a clean shutdown.
    follows_crash: Option<bool>,
}

impl Pipeline {
    /// Opens the state directory and starts the inputs, whose tasks go into `tasks`.
    pub async fn start(
        config: Config,
        security: Security,
        once: bool,
        status: Arc<Status>,
        kept: &mut KeptOpen,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, AgentError> {
        let config = Arc::new(config);
        let mut halt = Halt::default();

        // The sockets come first, so that nothing is refused while the state is read.
        if once {
            for listener in config.lines.iter().chain(&config.syslog) {
                tracing::info!(listen = listener.listen, "--once does not open this socket");
            }
        } else {
            kept.sockets.bind(&config).await?;
        }

        let (mut positions, clean) = Positions::open(&config.state_dir)
            .map_err(|error| AgentError::OpenPositions(config.state_dir.clone(), error))?;
        positions.import_numbered_journals(&config.journal);
        // A reload saves no clean shutdown, so only the first pipeline can tell.
        let was_synced = clean || kept.follows_crash.is_some();
        let follows_crash = *kept.follows_crash.get_or_insert(!clean);
        status::set(&status.unclean_start, u64::from(follows_crash));
        let Spools { spools, budget } = Spools::open(&config, &positions, was_synced)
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
        let mut inputs = InputStarter {
            config: &config,
            host: &host,
            once,
            status: &status,
            inlets: &inlets,
            tasks,
            running: Running::default(),
        };
        let descriptors = file_system::descriptor_budget();
        let mut follower = None;
        if !config.files.is_empty() {
            follower = Some(files::Follower::new(
                &config,
                &host,
                positions.take_restored(),
                Outbox::new(
                    inlets.iter().map(|(topic, to)| (topic.clone(), to.files.clone())),
                    checkpoints_to,
                ),
                Arc::clone(&status),
                files::Run { once, follows_crash, signals: Arc::clone(&halt.signals), descriptors },
            )?);
        }

        inputs.journals(&mut positions)?;
        inputs.live(&mut kept.sockets)?;
        let mut running = inputs.running;
        let producer = Producer::with_security(config.producer()?, security);

        // This comes last, so that a configuration that fails closes no file of the old one.
        let predecessor = kept.files.take();
        if let Some(follower) = follower {
            let (giver, taker) = handover::channel();
            let (leftover_to, leftover) = oneshot::channel();
            let builder = std::thread::Builder::new().name("tail".to_owned());
            let follow = move || {
                // Only a shutdown waits for this.
                let _ = leftover_to.send(follower.run(predecessor, giver));
            };
            let thread = builder.spawn(follow).map_err(AgentError::Thread)?;
            running.files = Some(leftover);
            halt.thread = Some(thread.thread().clone());
            kept.files = Some(taker);
        }

        let link = Link::new(config, producer, Arc::clone(&status));
        let sender = Sender::new(link, topics, budget, positions, checkpoints, once);
        Ok(Self { status, sender, once, halt, running })
    }

    /// Ships until `--once` is done or `stop` is set.
    pub async fn run(
        mut self,
        stop: watch::Receiver<Option<Stop>>,
        sockets: &mut SocketInputs,
    ) -> Result<(), AgentError> {
        match self.sender.run(stop).await? {
            None => self.status.unread.check(),
            Some(Stop::Reload) => self.sender.hand_over().await,
            Some(Stop::Shutdown) => {
                self.shut_down(sockets).await?.report();
                if self.once { Err(AgentError::Interrupted) } else { Ok(()) }
            }
        }
    }

    /// Ships what was written before now, as far as the time allows. Returns the rest.
    async fn shut_down(&mut self, sockets: &mut SocketInputs) -> Result<Leftover, AgentError> {
        let began = Instant::now();
        let drain_deadline = began + DRAIN_TIMEOUT;

        self.halt.raise(&self.halt.signals.finish);
        self.running.finishing.send_replace(true);
        self.sender.drain_files(drain_deadline).await?;

        // The sockets close last, since a datagram is lost while nothing listens.
        sockets.close();
        self.running.stdin = None;
        self.sender.drain_live(drain_deadline.max(Instant::now() + CLOSE_TIMEOUT)).await?;

        // A journal that ends from here on may do so because its channel is closed.
        let unread =
            self.running.journals.iter().filter(|(_, is_finished)| !is_finished.load(Ordering::Relaxed));
        let unread_journals = Vec::from_iter(unread.map(|(name, _)| name.to_string()));
        let mut leftover = self.sender.shut_down(began + SHUTDOWN_TIMEOUT).await?;
        leftover.unread_inputs.extend(unread_journals);

        self.halt.raise(&self.halt.signals.stop);
        if let Some(of_files) = self.running.files.take() {
            match timeout(HALT_TIMEOUT, of_files).await {
                Ok(Ok(of_files)) => leftover.add(of_files),
                _ => leftover.unread_inputs.push("all files".to_owned()),
            }
        }
        Ok(leftover)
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
    running: Running,
}

impl InputStarter<'_> {
    fn outlet(
        &self,
        topic: Option<&String>,
        path: &str,
        key: Key,
        own: &headers::Table,
        filter: Filter,
    ) -> Outlet {
        let topic = self.config.topic_of(topic);
        let inlets = &self.inlets[&topic];
        Outlet {
            stamp: Stamp::new(topic, self.host, path, key, &headers::merge(&self.config.headers, own)),
            rules: Rules::for_streams(self.config.max_record_bytes, filter),
            batches: inlets.live.clone(),
            is_spool_full: Arc::clone(&inlets.is_spool_full),
            status: Arc::clone(self.status),
        }
    }

    fn journals(&mut self, positions: &mut Positions) -> Result<(), AgentError> {
        for (index, options) in self.config.journal.iter().enumerate() {
            let cursor_key = options.cursor_key();
            let cursor = positions.journal(&cursor_key).map(Arc::from);
            let (since, is_new) =
                positions.journal_start(&cursor_key, UNIX_EPOCH.elapsed().unwrap_or_default());
            let topic = self.config.topic_of(options.topic.as_ref());
            let follower = journal::Follower {
                options: options.clone(),
                selection: Selection::new(&options.units, options.priority)?,
                filter: Filter::new(&options.drop, &options.mask)?,
                headers: headers::merge(&self.config.headers, &options.headers),
                input: format!("journal-{index}").into(),
                cursor_key: cursor_key.into(),
                since,
                is_new,
                batches: self.inlets[&topic].files.clone(),
                topic,
                host: self.host.to_owned(),
                status: Arc::clone(self.status),
                limit: self.config.max_record_bytes,
                is_finished: Arc::default(),
            };
            self.running.journals.push((Arc::clone(&follower.input), Arc::clone(&follower.is_finished)));
            self.tasks.spawn(follower.run(cursor, self.once, self.running.finishing.subscribe()));
        }
        Ok(())
    }

    /// Starts the inputs that can't be read twice.
    fn live(&mut self, socket_inputs: &mut SocketInputs) -> Result<(), AgentError> {
        if let Some(stdin) = &self.config.stdin {
            let filter = Filter::new(&stdin.drop, &stdin.mask)?;
            let outlet = self.outlet(stdin.topic.as_ref(), "stdin", stdin.key, &stdin.headers, filter);
            let (closing, keeps_open) = std::io::pipe().map_err(AgentError::Stdin)?;
            self.running.stdin = Some(keeps_open);
            std::thread::spawn(move || {
                if let Err(error) = sockets::read_stdin(&outlet, &closing) {
                    outlet.status.faults.report("stdin", format!("it can't be read any further: {error}"));
                }
            });
        }

        socket_inputs.serve(|listener| {
            let filter = Filter::new(&listener.drop, &listener.mask)?;
            Ok(self.outlet(
                listener.topic.as_ref(),
                &listener.listen,
                listener.key,
                &listener.headers,
                filter,
            ))
        })?;

        if let Some(metrics) = &self.config.metrics {
            let outlet = self.outlet(
                metrics.topic.as_ref(),
                "metrics",
                metrics.key,
                &metrics.headers,
                Filter::default(),
            );
            let interval = Duration::from_millis(metrics.interval_ms.max(100));
            self.tasks.spawn(ship_metrics(outlet, interval, self.once, self.running.finishing.subscribe()));
        }
        Ok(())
    }
}

async fn ship_metrics(outlet: Outlet, interval: Duration, once: bool, mut finishing: watch::Receiver<bool>) {
    let mut ticks = tokio::time::interval(interval);
    let mut number = 0;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = finishing.changed() => return,
        }

        let statistics = loggos_platform::machine::statistics().expect("only Linux accepts this input");
        status::add(&outlet.status.records_read, 1);
        let item =
            outlet.stamp.at(options::now()).item(host_metrics::sample(&statistics).into(), number, None);
        number += 1;
        if outlet.batches.send(vec![item]).await.is_err() || once {
            return;
        }
    }
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
