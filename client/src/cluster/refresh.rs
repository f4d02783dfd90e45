//! Fetches metadata into the cache, and records when each topic was last refreshed.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use loggos_boxed::boxed;
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{self, MetadataRequest};
use loggos_protocol::kafka::{ErrorCode, PrivateTag};
use tokio::time::{Instant, sleep_until, timeout};

use super::Cluster;
use crate::deadline::{bounded, deadline_after};
use crate::error::ClientError;
use crate::metadata::{Metadata, Node};
use crate::wire::{check, wire_name};

/// How long the other brokers have, after one that is cut off has responded. It may be the last survivor.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(2);
/// The most expired topics that one request refreshes.
const REFRESH_BATCH: usize = 10_000;
/// Beyond this many refresh times, only those of topics that exist are kept.
const REFRESH_TIMES_SOFT_MAX: usize = 10_000;

impl Cluster {
    pub(super) fn is_old(&self, topic: &TopicName) -> bool {
        let refreshed = self.inner.refreshed.lock().get(topic).copied();
        refreshed.is_none_or(|at| at.elapsed() >= self.inner.config.metadata_max_age)
    }

    /// Refreshes topics whose metadata is too old, because they may have new partitions. Never creates a
    /// topic.
    pub(crate) async fn refresh_expired(&self) -> Result<(), ClientError> {
        let max_age = self.inner.config.metadata_max_age;
        let old: Vec<TopicName> = {
            let refreshed = self.inner.refreshed.lock();
            let old = refreshed.iter().filter(|(_, at)| at.elapsed() >= max_age);
            old.map(|(topic, _)| topic.clone()).collect()
        };
        if old.is_empty() {
            return Ok(());
        }

        let _permit = self.inner.refreshing.acquire().await.expect("the semaphore is never closed");
        for topics in old.chunks(REFRESH_BATCH) {
            self.fetch_metadata(Some(topics), false).await?;
            self.note_refreshed(topics);
        }
        Ok(())
    }

    fn note_refreshed(&self, topics: &[TopicName]) {
        let now = Instant::now();
        let known = self.known();
        let mut refreshed = self.inner.refreshed.lock();
        // `refresh_expired` sees only topics with a time, so a usable topic must keep its own. Any other is
        // refreshed by its next lookup.
        if refreshed.len() + topics.len() > REFRESH_TIMES_SOFT_MAX {
            refreshed.retain(|name, _| {
                known
                    .topics
                    .get(name)
                    .is_some_and(|topic| topic.error.is_none() || !topic.partitions.is_empty())
            });
        }
        refreshed.extend(topics.iter().map(|topic| (topic.clone(), now)));
    }

    /// Refreshes the metadata of `topics`, unless a concurrent call has just done so. The result includes
    /// each topic's error code.
    ///
    /// # Errors
    /// `Unreachable`, or the error of the last broker that was tried.
    #[boxed]
    pub async fn refresh(&self, topics: &[TopicName]) -> Result<Arc<Metadata>, ClientError> {
        let called = Instant::now();
        let _permit = self.inner.refreshing.acquire().await.expect("the semaphore is never closed");

        let not_before = {
            let refreshed = self.inner.refreshed.lock();
            let times: Vec<Option<Instant>> =
                topics.iter().map(|topic| refreshed.get(topic).copied()).collect();
            if !times.is_empty() && times.iter().all(|time| time.is_some_and(|time| time >= called)) {
                return Ok(self.known());
            }
            times.into_iter().flatten().min().map(|time| time + bounded(self.inner.config.retry_backoff))
        };
        if let Some(at) = not_before {
            sleep_until(at).await;
        }

        let metadata = self.fetch_metadata(Some(topics), self.inner.config.auto_create_topics).await?;
        self.note_refreshed(topics);
        Ok(metadata)
    }

    /// Refreshes `topics` without a backoff and without creating them, so the result is newer than this call.
    /// Errors as [`refresh`](Self::refresh).
    #[boxed]
    pub async fn refresh_now(&self, topics: &[TopicName]) -> Result<Arc<Metadata>, ClientError> {
        self.fetch_metadata(Some(topics), false).await
    }

    /// Refreshes all topics; errors as [`refresh`](Self::refresh).
    #[boxed]
    pub async fn refresh_all(&self) -> Result<Arc<Metadata>, ClientError> {
        self.fetch_metadata(None, false).await
    }

    #[boxed]
    async fn fetch_metadata(
        &self,
        topics: Option<&[TopicName]>,
        may_create: bool,
    ) -> Result<Arc<Metadata>, ClientError> {
        let request = metadata_request(topics, may_create);
        let mut response = self.call_any(&request, None).await?;
        // Producers and consumers name their topics. A tool that surveys the cluster doesn't wait for others.
        if is_cut_off(&response)
            && topics.is_some_and(|topics| !topics.is_empty())
            && let Ok(Some(current)) = timeout(SECOND_OPINION_TIMEOUT, self.second_opinion(&request)).await
        {
            response = current;
        }

        check(response.error_code, "fetching metadata")?;
        if is_withheld(&response) {
            return Err(ClientError::login_required(&self.inner.config.bootstrap.join(",")));
        }

        let mut current = self.inner.metadata.lock();
        let mut updated = current.reported(&response, topics);
        if let Some(redirect) = self.inner.pool.redirect.get() {
            for node in updated.brokers.values_mut() {
                redirect.apply(node);
            }
        }

        if topics.is_some() {
            // Most refreshes change nothing, and a copy costs as much as there are partitions.
            if current.contains(&updated) {
                return Ok(Arc::clone(&current));
            }
            for (name, topic) in &current.topics {
                updated.topics.entry(name.clone()).or_insert_with(|| topic.clone());
            }
        }

        *current = Arc::new(updated);
        self.inner.changes.send_replace(());
        Ok(Arc::clone(&current))
    }

    /// What each live broker reports about `topics`; `None` unless all respond. The cache stays as it is.
    pub(crate) async fn metadata_of_each_broker(&self, topics: &[TopicName]) -> Option<Vec<Metadata>> {
        let request = metadata_request(Some(topics), false);
        let deadline = deadline_after(SECOND_OPINION_TIMEOUT);
        let addresses = Vec::from_iter(self.known().brokers.values().map(Node::address));
        let mut calls = Vec::new();
        for address in &addresses {
            calls.push(self.call_at_address(address, &request, None, deadline));
        }
        let responses = timeout(SECOND_OPINION_TIMEOUT, join_all(calls)).await.ok()?;

        let mut views = Vec::new();
        for (_, response) in responses {
            views.push(Metadata::default().reported(&response.ok()?, Some(topics)));
        }
        (!views.is_empty()).then_some(views)
    }

    /// The first response of another broker that is not cut off. That broker gets the next requests too.
    async fn second_opinion(&self, request: &MetadataRequest) -> Option<messages::MetadataResponse> {
        let deadline = deadline_after(SECOND_OPINION_TIMEOUT);
        let addresses = self.addresses();
        let mut responses = FuturesUnordered::new();
        for address in addresses.iter().skip(1) {
            responses.push(self.call_at_address(address, request, None, deadline));
        }

        while let Some((address, response)) = responses.next().await {
            if let Ok(response) = response
                && !is_cut_off(&response)
            {
                *self.inner.pool.last_responder.lock() = Some(address.to_owned());
                return Some(response);
            }
        }
        None
    }
}

/// A request for `topics`, or for all.
fn metadata_request(topics: Option<&[TopicName]>, may_create: bool) -> MetadataRequest {
    let named = |topic: &TopicName| MetadataRequestTopic::default().with_name(Some(wire_name(topic)));
    MetadataRequest::default()
        .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
        .with_allow_auto_topic_creation(may_create)
}

/// Whether a Loggos broker has said that it is cut off from its cluster, so that its leaders may be stale.
fn is_cut_off(response: &messages::MetadataResponse) -> bool {
    response.unknown_tagged_fields.contains_key(&(PrivateTag::CutOff as i32))
}

/// Whether this is Loggos' response to a client that has not logged in. It must not pass for an empty
/// cluster.
fn is_withheld(response: &messages::MetadataResponse) -> bool {
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED.raw();
    response.cluster_id.is_none()
        && response.controller_id.0 < 0
        && response.topics.iter().all(|topic| topic.error_code == denied)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::messages::metadata_response::MetadataResponseTopic;

    use super::*;
    use crate::config::ClusterConfig;

    #[test]
    fn existing_topics_keep_their_refresh_times_however_many_they_are() {
        let names = Vec::from_iter(
            (0..=REFRESH_TIMES_SOFT_MAX).map(|number| TopicName::from(number.to_string().as_str())),
        );
        let topics =
            names.iter().map(|name| MetadataResponseTopic::default().with_name(Some(wire_name(name))));
        let response = messages::MetadataResponse::default().with_topics(topics.collect());
        let cluster = Cluster::new(ClusterConfig::new("127.0.0.1:0"));
        *cluster.inner.metadata.lock() = Arc::new(Metadata::default().reported(&response, Some(&names)));

        cluster.note_refreshed(&names);
        cluster.note_refreshed(&[TopicName::from("absent")]);
        cluster.note_refreshed(&names[..1]);

        assert!(names.iter().all(|name| !cluster.is_old(name)));
        assert!(cluster.is_old(&TopicName::from("absent")));
    }
}
