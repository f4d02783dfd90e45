//! Consumer lag metrics, by topic, for each group that this broker runs. Called by `broker`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicName};

use crate::group::ownership::table::Groups;
use crate::partition::Table;

/// How often the groups are looked at: each costs a question to the ensemble.
const EVERY: Duration = Duration::from_secs(15);
/// Groups and topics with a series of their own; further ones have none.
const SERIES_MAX: usize = 2000;

/// Records that aren't committed yet.
type Lags = BTreeMap<(GroupId, TopicName), u64>;

/// Looks at the groups until the broker stops.
pub async fn keep(groups: Arc<Groups>, table: Arc<Table>) {
    let mut shown = Lags::new();
    loop {
        tokio::time::sleep(EVERY).await;
        let Ok(ids) = groups.ids().await else { continue };
        let end = |topic: &TopicName, partition| Some(table.get(topic, partition)?.log().log_end());
        let mut lags = Lags::new();
        for id in ids {
            // One that moves just now is looked at next time.
            let Ok(offsets) = groups.committed(&id, None).await else { continue };
            let committed =
                offsets.iter().map(|((topic, partition), record)| (topic, *partition, record.offset));
            lags.extend(by_topic(committed, end).into_iter().map(|(topic, lag)| ((id.clone(), topic), lag)));
        }
        while lags.len() > SERIES_MAX {
            lags.pop_last();
        }
        // Groups that are gone, or moved to another broker, report zero lag here.
        shown.retain(|key, _| !lags.contains_key(key));
        for ((group, topic), lag) in shown.keys().map(|key| (key, &0)).chain(&lags) {
            let labels = [("group", group.to_string()), ("topic", topic.to_string())];
            metrics::gauge!("loggos_group_lag_records", &labels).set(*lag as f64);
        }
        shown = lags;
    }
}

/// The sum for each topic whose end offsets are all known here: a partial sum would hide lag.
fn by_topic<'a>(
    committed: impl Iterator<Item = (&'a TopicName, PartitionId, Offset)>,
    end: impl Fn(&TopicName, PartitionId) -> Option<Offset>,
) -> BTreeMap<TopicName, u64> {
    let mut lags: BTreeMap<TopicName, Option<u64>> = BTreeMap::new();
    for (topic, partition, offset) in committed {
        let lag = end(topic, partition).map(|end| u64::try_from(end.raw() - offset.raw()).unwrap_or(0));
        let sum = lags.entry(topic.clone()).or_insert(Some(0));
        *sum = sum.zip(lag).map(|(sum, lag)| sum + lag);
    }
    lags.into_iter().filter_map(|(topic, lag)| Some((topic, lag?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_counts_when_all_of_it_is_here() {
        let [near, far] = ["near", "far"].map(TopicName::new);
        let at = |topic, partition, offset| (topic, PartitionId::new(partition), Offset::new(offset));
        let committed = [at(&near, 0, 10), at(&near, 1, 25), at(&far, 0, 0), at(&far, 1, 0)];
        let end = |topic: &TopicName, partition: PartitionId| {
            (*topic == near || partition.raw() == 0).then_some(Offset::new(20))
        };
        let lags = by_topic(committed.into_iter(), end);
        assert_eq!(lags, BTreeMap::from([(near.clone(), 10)]), "and nobody is ahead of the end");
    }
}
