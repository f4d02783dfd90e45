//! The filters of `consume`, which are those of the console's search.

use std::sync::Arc;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicName;
use loggos_runtime::telemetry::complain;
use loggos_schema_registry::DecodeError;
use loggos_search::condition::Condition;
use loggos_search::decoding::Decoder;
use loggos_search::filter::{Exact, Filter, Header, Text};

use crate::Failure;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Only records with this whole key: text, an integer, or bytes as 0x00ff
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    key: Option<String>,

    /// Only records with this header: NAME, or NAME=VALUE
    #[arg(long, value_name = "HEADER", value_parser = NonEmptyStringValueParser::new())]
    header: Option<String>,

    /// Only records with this text in the key, the value or a header's value, ignoring case
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    text: Option<String>,

    /// Only records whose value has these fields, such as '$.id = 42 and $.state != "paid"'
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,

    /// Filter by the stored bytes; otherwise a record with a schema is filtered as its JSON
    #[arg(long, conflicts_with = "decode")]
    pub raw: bool,
}

impl Options {
    pub fn filter(&self) -> Result<Filter, Failure> {
        let text = self.text.as_deref().map(Text::new).transpose();
        let condition = self.condition.as_deref().map(Condition::parse).transpose();
        Ok(Filter {
            key: self.key.as_deref().map(Exact::new),
            header: self.header.as_deref().map(Header::new),
            text: text.map_err(|error| Failure::Usage(format!("--text: {error}")))?,
            condition: condition.map_err(|error| Failure::Usage(format!("--where: {error}")))?,
            since: None,
            until: None,
        })
    }
}

/// A filter, and the schemas by which it reads records.
pub struct Matcher {
    pub filter: Arc<Filter>,
    pub decoder: Decoder,
    has_warned: bool,
    has_named_ambiguity: bool,
}

impl Matcher {
    pub fn new(filter: Filter, decoder: Decoder) -> Self {
        Self { filter: Arc::new(filter), decoder, has_warned: false, has_named_ambiguity: false }
    }

    pub async fn matches(&mut self, topic: &TopicName, record: &Record) -> Result<bool, Failure> {
        let decoded = self.decoder.decode_for(&self.filter, topic, record).await;
        if let Some(reason) = decoded.outage() {
            return Err(without_schemas(reason));
        }

        self.check_decoding()?;
        Ok(self.filter.matches(record, decoded.json()))
    }

    /// Says once that a record could not be decoded, or only by a guess, since the filter may miss it. Fails
    /// if the user may not read the schemas.
    pub fn check_decoding(&mut self) -> Result<(), Failure> {
        match self.decoder.first_failure() {
            Some(DecodeError::Denied(reason)) => return Err(without_schemas(reason)),
            Some(error) if !self.has_warned => {
                complain(&format!("records that can't be decoded are filtered as bytes: {error}"));
                self.has_warned = true;
            }
            _ => {}
        }

        if let Some(reason) = self.decoder.first_ambiguity()
            && !self.has_named_ambiguity
        {
            complain(&format!("a record may be filtered by the wrong schema: {reason}"));
            self.has_named_ambiguity = true;
        }
        Ok(())
    }
}

pub fn without_schemas(reason: &str) -> Failure {
    Failure::Failed(format!("the filter needs the records' schemas, unless --raw is given: {reason}"))
}
