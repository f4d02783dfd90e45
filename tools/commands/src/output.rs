//! Prints consumed records on stdout: as text, as JSON or by a template.

mod hints;

use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;

use bytes::Bytes;
use clap::Args;
use loggos_client::Uncommitted;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicPartition;
use loggos_runtime::record_json::{Decoded, Line};
use loggos_runtime::telemetry::complain;
use loggos_schema_registry::Resolver;

use self::hints::Hints;
use crate::Failure;
use crate::template::Template;

const OUTPUT_BUFFER: usize = 256 * 1024;

/// How a record is printed.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// raw: the value and a newline. json: an object a line, which `produce --json` reads. Or a template
    /// such as '%t[%p]@%o %T{iso} %k=%s\n', with %K and %S for sizes, %h for headers, %s{hex} and %s{base64}
    #[arg(long, short = 'f', alias = "template", value_name = "FORMAT", default_value = "raw")]
    #[arg(allow_hyphen_values = true)]
    format: String,

    /// Equivalent to --format json
    #[arg(long, short = 'J', conflicts_with = "format")]
    json: bool,

    /// Print the key and this separator before the value; \t is a tab
    #[arg(long, short = 'K', value_name = "TEXT")]
    key_separator: Option<String>,

    /// Print NULL for a tombstone's value and a null key, instead of nothing
    #[arg(long, short = 'Z')]
    show_null: bool,
}

/// Whether records go to a terminal.
pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Whether stdout still has a reader. A closed pipe only fails the next write, which may never come.
fn has_reader() -> bool {
    !loggos_platform::file::is_broken_pipe(io::stdout().as_fd())
}

/// The JSON that replaces a key or value in a template. Otherwise the bytes stay, and stderr says why.
fn shown(decoded: Option<Decoded>, part: &str, id: &TopicPartition, record: &Record) -> Option<Bytes> {
    match decoded? {
        Decoded::Json { json, skipped, .. } => {
            if let Some(reason) = skipped {
                complain(&format!(
                    "the {part} at offset {} of {id} may be wrong or incomplete, and --json has its bytes: \
                     {reason}",
                    record.offset
                ));
            }
            Some(Bytes::copy_from_slice(json.get().as_bytes()))
        }
        Decoded::Failed(reason) => {
            complain(&format!("the {part} at offset {} of {id} is shown as bytes: {reason}", record.offset));
            None
        }
    }
}

pub struct Output {
    out: BufWriter<io::Stdout>,
    /// `None` for JSON.
    template: Option<Template>,
    null: &'static str,
    left: u64,
    /// Present if text goes to a terminal.
    hints: Option<Hints>,
    /// Present with `--decode`.
    pub resolver: Option<Resolver>,
}

impl Output {
    pub fn new(options: Options, max: Option<u64>, decodes: bool) -> Result<Self, Failure> {
        let format = if options.json { "json" } else { options.format.as_str() };
        let template = match (format, options.key_separator.as_deref()) {
            ("raw", separator) => Some(Template::line(separator)),
            (_, Some(_)) => return Err(Failure::usage("--key-separator goes only with --format raw")),
            ("json", None) => None,
            (text, None) if text.contains('%') => {
                Some(Template::parse(text).map_err(|error| Failure::Usage(format!("--format: {error}")))?)
            }
            _ => return Err(Failure::usage(r"--format must be raw, json, or a template such as '%k=%s\n'")),
        };

        let hints = match &template {
            Some(template) if is_terminal() => Some(Hints::new(template.has_raw_value(), decodes)),
            _ => None,
        };

        Ok(Self {
            out: BufWriter::with_capacity(OUTPUT_BUFFER, io::stdout()),
            template,
            null: if options.show_null { "NULL" } else { "" },
            left: max.unwrap_or(u64::MAX),
            hints,
            resolver: None,
        })
    }

    /// Whether aborted and open records are marked, or pointed out.
    pub fn shows_marks(&self) -> bool {
        self.template.is_none() || self.hints.as_ref().is_some_and(Hints::needs_marks)
    }

    /// Whether `--max` records are printed.
    pub const fn is_full(&self) -> bool {
        self.left == 0
    }

    /// Prints a record, unless enough are printed.
    pub async fn print(
        &mut self,
        id: &TopicPartition,
        record: &Record,
        mark: Option<Uncommitted>,
    ) -> Result<(), Failure> {
        if self.is_full() {
            return Ok(());
        }
        self.left -= 1;

        if let Some(hints) = &mut self.hints {
            for hint in hints.take(record, mark) {
                // The hint then stands right before its record.
                self.out.flush().map_err(Failure::of_stream)?;
                complain(hint);
            }
        }

        let [key, value] = match (&self.resolver, &self.template) {
            (Some(resolver), _) => resolver.for_line(&id.topic, record).await.map_err(Failure::failed)?,
            (None, Some(template)) => {
                let pair = [record.key.as_ref(), record.value.as_ref()];
                return template
                    .write_pair(&mut self.out, id, record, pair, self.null)
                    .map_err(Failure::of_stream);
            }
            (None, None) => [None, None],
        };

        if let Some(template) = &self.template {
            let key = if template.has_key() { shown(key, "key", id, record) } else { None };
            let value = shown(value, "value", id, record);
            let pair = [key.as_ref().or(record.key.as_ref()), value.as_ref().or(record.value.as_ref())];
            return template
                .write_pair(&mut self.out, id, record, pair, self.null)
                .map_err(Failure::of_stream);
        }

        let line = Line::new(id.topic.as_str(), id.partition, record, mark)
            .with_decoded(key.as_ref(), value.as_ref());
        // Only the write can fail here.
        serde_json::to_writer(&mut self.out, &line).map_err(|error| Failure::of_stream(error.into()))?;
        self.out.write_all(b"\n").map_err(Failure::of_stream)
    }

    /// Flushes stdout, and checks that it still has a reader.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(Failure::of_stream)?;
        if has_reader() { Ok(()) } else { Err(Failure::BrokenPipe) }
    }
}
