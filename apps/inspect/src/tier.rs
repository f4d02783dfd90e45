//! Collects the facts of tiered storage.

use futures::future::BoxFuture;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::tiering::{self, Tagged, TierFacts, TierQuery};

use crate::inspector::Inspector;
use crate::model::tier::Tiering;

impl Inspector {
    /// Empty for brokers that don't know the query.
    pub fn tiering<'a>(&'a self, query: &'a TierQuery) -> BoxFuture<'a, Tiering> {
        Box::pin(async move {
            let mut all = Tiering::default();
            if !self.has_facts() {
                return all;
            }
            let request =
                DescribeClusterRequest::default().with_unknown_tagged_field(tiering::TAG, query.to_bytes());
            for (broker, response) in self.send_to_all(&request).await {
                let tagged = response.unknown_tagged_fields.get(&tiering::TAG);
                let Some(facts) = tagged.and_then(TierFacts::from_bytes) else { continue };
                all.brokers.extend(facts.store.map(|store| (broker, store)));
                for (topic, partitions) in facts.topics {
                    all.topics.entry(topic).or_default().extend(partitions);
                }
            }
            all
        })
    }
}
