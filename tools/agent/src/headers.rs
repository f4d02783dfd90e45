//! The fixed headers that a configuration adds to each record. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_protocol::batch::RecordHeader;

/// The names of the headers that the agent sets. Readers rely on them, as the rule for duplicates does.
const RESERVED: [&str; 20] = [
    "host",
    "path",
    "offset",
    "time",
    "file-id",
    "piece",
    "truncated",
    "unterminated",
    "stream",
    "container-time",
    "container-attrs",
    "facility",
    "severity",
    "app",
    "procid",
    "msgid",
    "syslog-host",
    "syslog-time",
    "peer",
    "unit",
];
/// The most bytes of the names and values in one table. A request must have room for them beside the longest
/// record.
const SIZE_LIMIT: usize = 8 * 1024;

/// A `headers` table of the configuration: the values by name.
pub type Table = BTreeMap<String, String>;

/// The fixed headers of one input.
pub type Fixed = Arc<[RecordHeader]>;

#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    #[error("the agent sets the header '{0}' itself; choose another name")]
    Reserved(String),
    #[error("a header needs a name")]
    EmptyName,
    #[error("the names and values take {0} bytes, and at most {SIZE_LIMIT} are allowed")]
    TooLarge(usize),
}

pub fn check(table: &Table) -> Result<(), HeaderError> {
    if let Some(name) = table.keys().find(|name| RESERVED.contains(&name.as_str())) {
        return Err(HeaderError::Reserved(name.clone()));
    }
    if table.contains_key("") {
        return Err(HeaderError::EmptyName);
    }

    let bytes: usize = table.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > SIZE_LIMIT {
        return Err(HeaderError::TooLarge(bytes));
    }
    Ok(())
}

/// The headers of both tables. Where both have a name, the input's value counts.
pub fn merge(of_agent: &Table, of_input: &Table) -> Fixed {
    let mut all = of_agent.clone();
    all.extend(of_input.clone());
    all.into_iter()
        .map(|(name, value)| RecordHeader { key: name.into(), value: Some(value.into()) })
        .collect()
}
