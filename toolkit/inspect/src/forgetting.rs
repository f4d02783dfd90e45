//! Says what a shorter time of committed offsets or of snapshots will forget. No stored record goes sooner by
//! it, so unlike `losses` it stops no script.

use loggos_boxed::boxed;
use loggos_client::admin::ConfigOwner;
use loggos_protocol::tiering::TierQuery;

use crate::groups::Scope;
use crate::inspector::Inspector;
use crate::model::humanize::{self, count, some_of};

const OFFSETS_MINUTES: &str = "offsets.retention.minutes";
const SNAPSHOT_HOURS: &str = "loggos.tier.snapshots.hours";
const NEWEST_SNAPSHOTS: &str = "loggos.tier.snapshots.newest";
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// Whether a lower value of this broker config forgets offsets or snapshots.
pub fn decides_forgetting(name: &str) -> bool {
    [OFFSETS_MINUTES, SNAPSHOT_HOURS, NEWEST_SNAPSHOTS].contains(&name)
}

impl Inspector {
    /// What is forgotten sooner once the `changes` are made, in sentences. A change without a value is a
    /// reset, and without an `owner` the configs are those of all brokers.
    #[boxed]
    pub async fn forgotten(
        &self,
        owner: Option<&ConfigOwner>,
        changes: &[(&str, Option<&str>)],
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        for &(name, value) in changes.iter().filter(|(name, _)| decides_forgetting(name)) {
            let setting = self.setting(owner, name, value).await;
            let Some(new) = setting.and_then(|(_, value)| value.trim().parse::<i64>().ok()) else { continue };
            if self.highest_value(name).await.is_some_and(|old| new >= old) {
                continue;
            }

            sentences.push(match name {
                OFFSETS_MINUTES => self.forgotten_offsets(new.saturating_mul(MINUTE_MS)).await,
                SNAPSHOT_HOURS => self.forgotten_snapshots(new.saturating_mul(HOUR_MS)).await,
                _ => format!(
                    "Of the newest snapshots only {new} are kept, beside the hourly and the pinned ones."
                ),
            });
        }
        sentences
    }

    /// The highest value of a config among the brokers that show theirs.
    async fn highest_value(&self, name: &str) -> Option<i64> {
        let mut highest = None;
        for broker in self.responsive.keys() {
            let configs = self.configs(&[ConfigOwner::Broker(*broker)], &[name]).await;
            let values = configs.values().flatten().filter_map(|config| config.value.as_ref()?.parse().ok());
            highest = highest.max(values.max());
        }
        highest
    }

    async fn forgotten_offsets(&self, kept_ms: i64) -> String {
        let mut text = format!(
            "A group that has had no members for {} then forgets its offsets, and its consumers start by their \
             auto.offset.reset.",
            humanize::duration(kept_ms)
        );

        let groups = self.groups(Scope::All).await.into_iter().map(|group| group.summary);
        let empty = Vec::from_iter(groups.filter(|group| group.member_count == 0).map(|group| group.group));
        if !empty.is_empty() {
            text += &format!(" These have no members now: {}.", some_of(&empty));
        }
        text
    }

    async fn forgotten_snapshots(&self, kept_ms: i64) -> String {
        let when = match kept_ms {
            0 => "only until the next few snapshots".to_owned(),
            ms => format!("only for {}", humanize::duration(ms)),
        };
        let mut text = format!(
            "Older snapshots are forgotten with the deleted records that they have, so an undelete or a fork can \
             undo a deletion {when}."
        );

        let tiering = self.tiering(&TierQuery::default()).await;
        let kept = tiering.store().map_or(&[][..], |store| &store.snapshots);
        let older = kept.iter().filter(|one| humanize::elapsed_ms(one.time, self.now) >= kept_ms).count();
        if older > 0 {
            text += &format!(
                " That concerns {older} of {} kept now; the newest few stay all the same.",
                count(kept.len(), "snapshot")
            );
        }
        text
    }
}
