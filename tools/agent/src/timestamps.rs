//! Which timestamp a record is sent with. Pure.
//!
//! Brokers reject a timestamp that is too far from their clock, and would reject it again. The agent then
//! falls back to the current time and, if its own clock is wrong too, to no timestamp. The header `time`
//! keeps the original.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::{Timestamp, TopicName};

/// A timestamp further ahead of this machine's clock is replaced before the first attempt, which keeps the
/// order.
const AHEAD_LIMIT_MS: i64 = 60_000;
/// How long a topic keeps its fallback before original timestamps are tried again.
const FALLBACK_TIME: Duration = Duration::from_secs(60);

/// The choices, in the order in which they are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Choice {
    /// The record's own.
    Original,
    /// The time of sending.
    Now,
    /// No timestamp, which brokers don't check.
    Absent,
}

impl Choice {
    /// The timestamp to send instead of `own`, if any.
    pub fn replacement(self, own: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Original => {
                own.filter(|own| own.raw().saturating_sub(now.raw()) > AHEAD_LIMIT_MS).map(|_| now)
            }
            Self::Now => Some(now),
            Self::Absent => Some(Timestamp::NONE),
        }
    }
}

/// The topics that have rejected timestamps, each with its fallback and the time of the last rejection.
#[derive(Debug, Default)]
pub struct Fallbacks(BTreeMap<TopicName, (Choice, Duration)>);

impl Fallbacks {
    pub fn choice(&self, topic: &TopicName) -> Choice {
        self.0.get(topic).map_or(Choice::Original, |(choice, _)| *choice)
    }

    /// Whether the topic has ever rejected a timestamp.
    pub fn has_rejected(&self, topic: &TopicName) -> bool {
        self.0.contains_key(topic)
    }

    /// Notes that `tried` was rejected. Returns whether another choice is left.
    pub fn on_rejection(&mut self, topic: &TopicName, tried: Choice, now: Duration) -> bool {
        let next = if tried == Choice::Original { Choice::Now } else { Choice::Absent };
        self.0.insert(topic.clone(), (next.max(self.choice(topic)), now));
        tried != Choice::Absent
    }

    /// Returns to original timestamps where the last rejection is old.
    pub fn expire(&mut self, now: Duration) {
        for (choice, _) in self.0.values_mut().filter(|(_, since)| now >= *since + FALLBACK_TIME) {
            *choice = Choice::Original;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rejection_leads_to_the_next_choice_until_the_fallback_expires() {
        let topic = TopicName::from("t");
        let mut fallbacks = Fallbacks::default();
        let steps = [
            (Choice::Original, Choice::Now),
            (Choice::Original, Choice::Now),
            (Choice::Now, Choice::Absent),
            (Choice::Original, Choice::Absent),
        ];
        for (tried, next) in steps {
            assert!(fallbacks.on_rejection(&topic, tried, Duration::ZERO));
            assert_eq!(fallbacks.choice(&topic), next);
        }
        assert!(!fallbacks.on_rejection(&topic, Choice::Absent, Duration::ZERO));
        fallbacks.expire(FALLBACK_TIME);
        assert_eq!(fallbacks.choice(&topic), Choice::Original);
    }
}
