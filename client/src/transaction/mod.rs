//! Transactions: records in several partitions and a group's offsets, committed all or none.
//!
//! | file | job |
//! |---|---|
//! | `producer` | the states of a transactional producer |
//! | `requests` | its requests to the coordinators, in both protocol versions |
//! | `pipeline` | the consume-transform-produce loop |
//! | `error` | what to do after a failure |

mod error;
mod pipeline;
mod producer;
mod requests;

pub use error::TransactionError;
pub use pipeline::{Output, Pipeline};
pub use producer::{TransactionalConfig, TransactionalProducer};
