//! Sends a query about tiered storage to several brokers, over connections that later queries reuse.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_client::Connection;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::tiering::{self, Tagged, TierFacts, TierQuery};
use tokio::time::{Instant, timeout_at};

use super::status::TierStatusReporter;
use crate::dialer::Dialer;

pub struct TierPeers<'a> {
    me: BrokerId,
    reporter: &'a TierStatusReporter,
    dialer: &'a Dialer,
    connections: BTreeMap<BrokerId, Connection>,
}

impl<'a> TierPeers<'a> {
    pub const fn new(me: BrokerId, reporter: &'a TierStatusReporter, dialer: &'a Dialer) -> Self {
        Self { me, reporter, dialer, connections: BTreeMap::new() }
    }

    /// The responses of the `brokers` that answer by the `deadline`.
    pub(super) async fn query(
        &mut self,
        brokers: BTreeSet<BrokerId>,
        query: &TierQuery,
        deadline: Instant,
    ) -> BTreeMap<BrokerId, TierFacts> {
        let targets = Vec::from_iter(brokers.into_iter().map(|id| (id, self.connections.remove(&id))));
        let mut queries = Vec::new();
        for (broker, connection) in targets {
            queries.push(timeout_at(deadline, self.query_one(broker, connection, query, deadline)));
        }
        let responses = join_all(queries).await;

        let mut all = BTreeMap::new();
        for (broker, connection, facts) in responses.into_iter().flatten().flatten() {
            self.connections.extend(connection.map(|connection| (broker, connection)));
            all.insert(broker, facts);
        }
        all
    }

    async fn query_one(
        &self,
        broker: BrokerId,
        connection: Option<Connection>,
        query: &TierQuery,
        deadline: Instant,
    ) -> Option<(BrokerId, Option<Connection>, TierFacts)> {
        if broker == self.me {
            return Some((broker, None, self.reporter.query(query, |_| true).await));
        }

        let connection = match connection {
            Some(connection) => connection,
            None => self.dialer.connect(broker, deadline).await.ok()?,
        };
        let request =
            DescribeClusterRequest::default().with_unknown_tagged_field(tiering::TAG, query.to_bytes());
        let timeout = deadline.saturating_duration_since(Instant::now());
        let response = connection.call(&request, timeout).await.ok()?;
        let facts = TierFacts::from_bytes(response.unknown_tagged_fields.get(&tiering::TAG)?)?;
        Some((broker, Some(connection), facts))
    }
}
