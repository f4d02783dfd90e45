//! `loggos audit verify`: checks the hash chains of the audit topic, or of a copy of it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use loggos_client::admin::Admin;
use loggos_client::{ConsumerConfig, OffsetSpec, SimpleConsumer};
use loggos_control::security::audit::{AuditChainVerifier, TOPIC};
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use serde_json::json;

use crate::json::{self, Shown};
use crate::{Failure, table};

const FETCH_BYTES: usize = 1 << 20;
/// Problems that are listed; the rest is counted.
const LISTED_MAX: usize = 100;

/// The subcommands of `loggos audit`.
#[derive(Subcommand)]
pub enum Command {
    /// Check that no entry was altered or removed from between others
    Verify(Shown<Verify>),
}

/// Options of `verify`.
#[derive(Args)]
pub struct Verify {
    /// Read a copy made by `loggos consume __loggos_audit` instead of the topic
    #[arg(long)]
    file: Option<PathBuf>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

#[derive(Default)]
struct Findings {
    verifier: AuditChainVerifier,
    entries: u64,
    failed: u64,
    problems: Vec<String>,
}

impl Findings {
    fn check(&mut self, position: std::fmt::Arguments<'_>, entry: &[u8]) {
        self.entries += 1;
        if let Err(problem) = self.verifier.check(entry) {
            self.failed += 1;
            self.problems.push(format!("{position}: {problem}"));
            self.problems.truncate(LISTED_MAX);
        }
    }

    fn print(&self) -> io::Result<()> {
        let mut out = terminal::stdout();
        let mut rows = vec![["BROKER", "STARTED (MS)", "ENTRIES", "LAST HASH"].map(String::from)];
        rows.extend(self.verifier.chains().map(|chain| {
            [
                chain.broker.to_string(),
                chain.started_ms.to_string(),
                format!("{} to {}", chain.first, chain.last),
                chain.hash.clone(),
            ]
        }));
        table::print(&mut out, &rows)?;

        self.problems.iter().try_for_each(|problem| writeln!(out, "{problem}"))?;
        if self.failed == 0 { writeln!(out, "intact: {} entries", self.entries) } else { Ok(()) }
    }
}

pub async fn run(Command::Verify(Shown { options, json }): Command) -> Result<(), Failure> {
    let findings = match &options.file {
        Some(path) => {
            read_file(path).map_err(|error| Failure::Failed(format!("{}: {error}", path.display())))?
        }
        None => read_topic(&options.bootstrap).await?,
    };
    let Findings { verifier, entries, failed, problems } = &findings;
    if *entries == 0 {
        return Err(Failure::Failed("there are no audit entries".to_owned()));
    }

    let printed = if json {
        let chains: Vec<_> = verifier.chains().collect();
        json::print(&json!({"entries": entries, "failed": failed, "problems": problems, "chains": chains}))
    } else {
        findings.print().map_err(Failure::from)
    };
    if *failed == 0 {
        printed
    } else {
        Err(Failure::Failed(format!("{failed} of {entries} audit entries failed the check")))
    }
}

fn read_file(path: &Path) -> io::Result<Findings> {
    let mut findings = Findings::default();
    for (line, number) in BufReader::new(File::open(path)?).split(b'\n').zip(1u64..) {
        let line = line?;
        if number == 1 && matches!(line[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err(io::Error::other("it is UTF-16; save it as UTF-8"));
        }
        let entry = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
        if !entry.is_empty() {
            findings.check(format_args!("line {number}"), entry);
        }
    }
    Ok(findings)
}

async fn read_topic(bootstrap: &Bootstrap) -> Result<Findings, Failure> {
    let cluster = bootstrap.cluster().await?;
    let partition = TopicPartition { topic: TopicName::new(TOPIC), partition: PartitionId::new(0) };
    // Fails at once if there is no such topic.
    Admin::new(cluster.clone()).describe_topic(&partition.topic).await?;
    let consumer = SimpleConsumer::with_cluster(cluster, ConsumerConfig::default());
    let start = consumer.offset(&partition, OffsetSpec::Earliest).await?;
    let end = consumer.offset(&partition, OffsetSpec::Latest).await?;

    let mut findings = Findings::default();
    let mut range = consumer.range(&partition, start..end, FETCH_BYTES);
    while let Some(records) = range.read().await? {
        for record in &records {
            findings
                .check(format_args!("offset {}", record.offset), record.value.as_deref().unwrap_or_default());
        }
    }
    Ok(findings)
}
