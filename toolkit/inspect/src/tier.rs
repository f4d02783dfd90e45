//! Collects the facts of tiered storage.

use loggos_boxed::boxed;
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::tiering::{self, Tagged, TierFacts, TierQuery};

use crate::inspector::Inspector;
use crate::model::tier::Tiering;

impl Inspector {
    /// Empty for brokers that don't know the query.
    #[boxed]
    pub async fn tiering(&self, query: &TierQuery) -> Tiering {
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
    }
}
