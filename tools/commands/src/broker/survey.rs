//! The configs or log levels of several brokers, with one row for all brokers that agree.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use loggos_client::Admin;
use loggos_dial::timeout;
use loggos_inspect::model::balance::replica_list;
use loggos_inspect::model::config::Config;
use loggos_protocol::ids::BrokerId;
use loggos_runtime::exit::Failure;
use serde::Serialize;

use crate::configs::Resource;

/// A broker that hangs must not hold up a repair for a whole request timeout.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);

/// A config, and the brokers on which it has this value from this source.
#[derive(Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub config: Config,
    pub brokers: Vec<BrokerId>,
}

pub struct Survey {
    /// Sorted by name.
    pub rows: Vec<Row>,
    /// Why some brokers are in no row.
    failures: Vec<String>,
}

impl Survey {
    /// Describes the `resource` of each broker, in parallel.
    pub async fn of(admin: &Admin, brokers: &[BrokerId], resource: fn(BrokerId) -> Resource) -> Self {
        let requests = brokers
            .iter()
            .map(|id| async move { timeout(BROKER_TIMEOUT, resource(*id).describe(admin)).await });
        let responses = join_all(requests).await;

        let mut rows = BTreeMap::new();
        let mut failures = Vec::new();
        for (id, response) in brokers.iter().zip(responses) {
            match response {
                Ok(Ok(configs)) => {
                    for config in configs {
                        let setting = (config.name.clone(), config.value.clone(), config.source.name());
                        rows.entry(setting).or_insert(Row { config, brokers: Vec::new() }).brokers.push(*id);
                    }
                }
                Ok(Err(error)) => failures.push(format!("broker {id}: {error}")),
                Err(_) => failures.push(format!("broker {id} doesn't respond")),
            }
        }
        Self { rows: rows.into_values().collect(), failures }
    }

    /// Fails unless every broker has responded.
    pub fn check_complete(&self) -> Result<(), Failure> {
        if self.failures.is_empty() {
            return Ok(());
        }
        Err(Failure::Listed("not every broker could be described".to_owned(), self.failures.clone()))
    }
}

impl Row {
    /// Its brokers, as a cell of a table.
    pub fn broker_list(&self) -> String {
        replica_list(&self.brokers)
    }
}
