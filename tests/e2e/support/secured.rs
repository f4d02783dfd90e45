//! Readiness of a secured cluster, and traffic on it.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_harness::{Server, binary, eventually, loggos, loggos_ok};

/// Waits until `loggos security` lists this many coordinators and brokers as ready.
pub fn wait_until_ready(data_dir: &Path, count: usize) {
    eventually("all servers are ready", || {
        std::thread::sleep(Duration::from_millis(200));
        let status = loggos(&["security", "--data-dir", &data_dir.to_string_lossy()]).stdout;
        String::from_utf8_lossy(&status).lines().filter(|line| line.ends_with(" ready")).count() == count
    });
}

/// A `loggos produce` with a user's file, which writes a number every 20 ms.
pub struct Traffic {
    topic: &'static str,
    producer: Child,
    stop: mpsc::Sender<()>,
    feeder: JoinHandle<usize>,
}

/// The numbers that were acknowledged.
pub struct Acknowledged {
    pub topic: &'static str,
    pub count: usize,
}

impl Traffic {
    pub fn start(topic: &'static str, client_config: &Path) -> Self {
        Self::spawn(topic, client_config, false)
    }

    /// The same with each number as its record's key, so that all partitions get records all the time.
    #[cfg(feature = "librdkafka-tests")]
    pub fn keyed(topic: &'static str, client_config: &Path) -> Self {
        Self::spawn(topic, client_config, true)
    }

    fn spawn(topic: &'static str, client_config: &Path, is_keyed: bool) -> Self {
        let mut command = Command::new(binary());
        command.args(["produce", topic, "--client-config"]).arg(client_config);
        if is_keyed {
            command.args(["--key-separator", ":"]);
        }
        let mut producer = command.stdin(Stdio::piped()).spawn().expect("the binary starts");
        let (mut input, (stop, stopped)) = (producer.stdin.take().expect("a pipe"), mpsc::channel());
        let feeder = std::thread::spawn(move || {
            let goes_on = |_: &usize| {
                stopped.recv_timeout(Duration::from_millis(20)) == Err(mpsc::RecvTimeoutError::Timeout)
            };
            let line =
                |number: &usize| if is_keyed { format!("{number}:{number}") } else { number.to_string() };
            (0..)
                .take_while(goes_on)
                .inspect(|number| writeln!(input, "{}", line(number)).expect("the producer lives"))
                .count()
        });
        Self { topic, producer, stop, feeder }
    }

    /// Ends the input. The producer must have written all of it.
    pub fn stop(mut self) -> Acknowledged {
        drop(self.stop);
        let count = self.feeder.join().expect("the producer has read everything");
        assert!(self.producer.wait().expect("our child").success());
        Acknowledged { topic: self.topic, count }
    }
}

impl Acknowledged {
    /// Checks that the topic has each number once.
    pub fn assert_stored(&self, server: &Server) {
        let (count, data_dir) = (self.count.to_string(), server.data_dir().to_string_lossy());
        let read = loggos_ok(&[
            "consume",
            self.topic,
            "--from",
            "beginning",
            "--max",
            &count,
            "--data-dir",
            &data_dir,
        ]);
        let mut read: Vec<usize> = read.lines().map(|line| line.parse().expect("a number")).collect();
        read.sort_unstable();
        assert_eq!(read, Vec::from_iter(0..self.count));
    }
}
