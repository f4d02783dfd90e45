//! The agent beside Debian's rsyslog with its output to Kafka (package rsyslog-kafka): the same files of real
//! lines, the same broker. First as fast as each goes; then a thousand lines a second go into one more file
//! while the others stay idle. Prints a Markdown table of medians with their ranges for each number of files.
//!
//! `cargo bench -p loggos-benches --bench agent -- --runs 3`

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::kernel;
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::shipper::{Shipper, arrived};
use loggos_benches::table::{Figures, in_turn};
use loggos_benches::text;
use loggos_harness::binary;
use rdkafka::consumer::{BaseConsumer, Consumer};

/// Lines per second in the steady measurement.
const PACE: u64 = 1_000;
/// How long a new shipper runs before a steady measurement.
const WARM_UP: Duration = Duration::from_secs(3);

#[derive(Parser)]
struct Options {
    /// Which shippers
    #[arg(value_enum, default_values = ["loggos", "rsyslog", "rsyslog-lz4"])]
    shippers: Vec<Who>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Lines of each run
    #[arg(long, default_value_t = 1_000_000)]
    lines: u64,
    /// Numbers of input files; a table for each
    #[arg(long, value_delimiter = ',', default_values = ["1", "1000", "50000"])]
    files: Vec<u64>,
    /// The shippers' limit on open files, soft and hard
    #[arg(long)]
    descriptors: Option<u64>,
    /// Seconds at a thousand lines a second; 0 leaves that out
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// A shipper that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Who {
    /// `loggos agent` on its defaults: gzip, and each record has its host, path, offset and time.
    Loggos,
    /// imfile and omkafka on their defaults: no compression, and a record is only the line.
    Rsyslog,
    /// The same with LZ4.
    RsyslogLz4,
}

impl Who {
    const fn name(self) -> &'static str {
        match self {
            Self::Loggos => "loggos agent",
            Self::Rsyslog => "rsyslog",
            Self::RsyslogLz4 => "rsyslog, LZ4",
        }
    }

    /// Starts it on `*.log` in `dir`, with its own files in `state`.
    fn start(
        self,
        bootstrap: &str,
        topic: &str,
        dir: &Path,
        state: &Path,
        descriptors: Option<u64>,
    ) -> std::io::Result<Shipper> {
        fs::create_dir_all(state)?;
        let pattern = dir.join("*.log").display().to_string();
        let command = match self {
            Self::Loggos => {
                let mut command = Command::new(binary());
                command.args(["agent", "--topic", topic, "--bootstrap", bootstrap, &pattern, "--state-dir"]);
                command.arg(state).args(["--http-listen", "127.0.0.1:0", "--log", "warn"]);
                command
            }
            Self::Rsyslog | Self::RsyslogLz4 => {
                let codec = if self == Self::Rsyslog { "none" } else { "lz4" };
                let config = state.join("rsyslog.conf");
                fs::write(
                    &config,
                    format!(
                        "global(workDirectory=\"{}\")\nmodule(load=\"imfile\")\nmodule(load=\"omkafka\")\n\
                         template(name=\"line\" type=\"string\" string=\"%msg%\")\n\
                         input(type=\"imfile\" file=\"{pattern}\" tag=\"bench\")\n\
                         action(type=\"omkafka\" broker=[\"{bootstrap}\"] topic=\"{topic}\" template=\"line\" \
                         resubmitOnFailure=\"on\" confParam=[\"compression.codec={codec}\"])\n",
                        state.display()
                    ),
                )?;
                let mut command = Command::new("/usr/sbin/rsyslogd");
                command.arg("-n").arg("-f").arg(config).arg("-i").arg(state.join("pid"));
                command
            }
        };
        let Some(limit) = descriptors else { return Shipper::start(command, state) };
        let mut limited = Command::new("prlimit");
        limited.arg(format!("--nofile={limit}:{limit}")).arg(command.get_program()).args(command.get_args());
        Shipper::start(limited, state)
    }
}

#[expect(clippy::print_stderr, reason = "a bench reports its progress on stderr")]
fn main() {
    let options = Options::parse();
    for &files in &options.files {
        let dir = tempfile::TempDir::with_prefix("loggos-lines-").expect("a directory");
        let bytes = text::write_lines(dir.path(), files, options.lines).expect("text of installed packages");
        eprintln!("{} lines, {} MiB, {files} files", options.lines, bytes >> 20);
        let measure = |who: &Who, figures: &mut Figures| measure(*who, &options, dir.path(), figures);
        in_turn(options.runs, &options.shippers, |who| who.name(), measure);
    }
}

fn measure(who: Who, options: &Options, lines: &Path, figures: &mut Figures) -> Result<(), String> {
    // A new broker for each, so that no shipper finds a warm page cache.
    let broker =
        Broker::start(&Kind::Loggos, Path::new("target/peers")).map_err(|error| error.to_string())?;
    let failed = |error: std::io::Error| error.to_string();
    let state = tempfile::TempDir::with_prefix("loggos-shipper-").map_err(failed)?;
    let shape = |topic: &str| Shape { topic: topic.into(), partitions: 1, record_bytes: 0, linger_ms: 0 };
    load::create_topic(&broker.bootstrap, &shape("bulk"))?;
    let mut live = File::create(lines.join("live.log")).map_err(failed)?;
    let began = Instant::now();
    let shipper = who
        .start(&broker.bootstrap, "bulk", lines, &state.path().join("bulk"), options.descriptors)
        .map_err(failed)?;
    wait_for(&broker.bootstrap, "bulk", options.lines)?;
    let (took, cpu) = (began.elapsed().as_secs_f64(), kernel::cpu_time(shipper.pid()).as_secs_f64());
    let each = options.lines as f64;
    figures.note("as fast as it goes: lines/s", each / took);
    figures.note("as fast as it goes: CPU µs per line", cpu * 1e6 / each);
    figures.note("as fast as it goes: most resident MiB", kernel::memory_mib(shipper.pid()).1);
    figures.note(
        "as fast as it goes: the broker's CPU µs per line",
        kernel::cpu_time(broker.pid()).as_secs_f64() * 1e6 / each,
    );
    if options.seconds == 0 {
        return Ok(());
    }
    let text = fs::read_to_string(lines.join("0.log")).map_err(failed)?;
    let mut text = text.lines().cycle();
    pace(&mut live, &mut text, WARM_UP).map_err(failed)?;
    let before = kernel::cpu_time(shipper.pid());
    let time = Duration::from_secs(options.seconds);
    pace(&mut live, &mut text, time).map_err(failed)?;
    let cpu = kernel::cpu_time(shipper.pid()) - before;
    wait_for(&broker.bootstrap, "bulk", options.lines + PACE * (WARM_UP + time).as_secs())?;
    figures.note("1,000 lines/s: % of a core", cpu.as_secs_f64() * 100.0 / time.as_secs_f64());
    figures.note("1,000 lines/s: resident MiB", kernel::memory_mib(shipper.pid()).0);
    Ok(())
}

/// Writes a thousand lines a second, each by itself, as programs do.
fn pace<'a>(
    file: &mut File,
    text: &mut impl Iterator<Item = &'a str>,
    time: Duration,
) -> std::io::Result<()> {
    let began = Instant::now();
    for number in 0..PACE * time.as_secs() {
        let due = Duration::from_micros(number * 1_000_000 / PACE);
        std::thread::sleep(due.saturating_sub(began.elapsed()));
        file.write_all(format!("{}\n", text.next().unwrap_or_default()).as_bytes())?;
    }
    std::thread::sleep(time.saturating_sub(began.elapsed()));
    Ok(())
}

/// Waits until the topic has `count` records.
fn wait_for(bootstrap: &str, topic: &str, count: u64) -> Result<(), String> {
    let end = |consumer: &BaseConsumer| consumer.fetch_watermarks(topic, 0, TIMEOUT).map(|(_, end)| end);
    arrived(bootstrap, count, |consumer| end(consumer).map_err(|error| error.to_string())).map(drop)
}
