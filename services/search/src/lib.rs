//! Finds records for the console and for `loggos consume`, and shows them. It is a crate of its own because
//! it scans every record, while the console is built without optimisation.
//!
//! | file | job |
//! |---|---|
//! | `search` | reads partitions in the order of time, forwards or backwards |
//! | `cursor`, `fetch_size` | what a search has fetched of one partition, and what it fetches next (pure) |
//! | `filter` | conditions on key, headers, text and time (pure) |
//! | `condition`, `decimal` | paths into JSON and conditions on them; exact numbers (pure) |
//! | `decoding` | keys and values that name a schema, as JSON |
//! | `escapes` | decodes JSON's escapes (pure) |
//! | `json_text` | JSON as text, so that no number changes (pure) |
//! | `encoding` | records as text and JSON (pure) |
//! | `csv` | records as CSV, in which no cell is a formula (pure) |

pub mod condition;
pub mod csv;
mod cursor;
mod decimal;
pub mod decoding;
pub mod encoding;
pub mod escapes;
mod fetch_size;
pub mod filter;
pub mod json_text;
pub mod search;
