//! The incarnations (registrations) of a broker whose data a directory holds completely. Each incarnation
//! gets a random name. The registry stores each broker's latest name, and only a directory that knows this
//! name has the data that the broker had in sync. Pure.

use serde::{Deserialize, Serialize};

use crate::planted::Bug;

/// The most names that a directory keeps. A partition that waits for one of the names gets a leader as soon
/// as a controller sees this broker.
const NAMES_MAX: usize = 32;
const WITHOUT_REPLICA: char = '!';

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnations {
    /// The incarnations' names, oldest first. An empty name stands for a registration from before there were
    /// names.
    #[serde(rename = "lives", default = "unnamed")]
    names: Vec<String>,
    /// The last incarnation that shut down cleanly. A later copy of the directory holds all of that
    /// incarnation's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complete: Option<String>,
}

/// Builds an incarnation's name, which encodes the number of log directories. Other brokers only compare
/// names.
pub fn name(random: &str, directories: usize) -> String {
    if directories == 1 { random.to_owned() } else { format!("{random}+{directories}") }
}

/// How many log directories the incarnation with this name had.
pub fn directories_of(name: &str) -> usize {
    name.rsplit_once('+').and_then(|(_, count)| count.parse().ok()).unwrap_or(1)
}

/// The name that a partition awaits if the broker's directories know the incarnation `name`, but have removed
/// the replica since. No registration lists the resulting name, so only a log of the partition ends the wait.
pub fn without_replica(name: &str) -> String {
    format!("{}{WITHOUT_REPLICA}", plain(name))
}

/// The incarnation that an awaited name stands for.
pub fn plain(awaited: &str) -> &str {
    awaited.trim_suffix(WITHOUT_REPLICA)
}

fn unnamed() -> Vec<String> {
    vec![String::new()]
}

impl Incarnations {
    /// The incarnations of a directory that is empty, or belonged to another broker.
    pub const fn none() -> Self {
        Self { names: Vec::new(), complete: None }
    }

    /// The incarnations of a directory for an id that was never used.
    pub fn of_new_id() -> Self {
        Self { names: unnamed(), complete: None }
    }

    /// The incarnations that a copy of the directory certainly holds: up to the last clean shutdown, since
    /// the copy may have been made during any later incarnation.
    pub fn in_copy(mut self) -> Self {
        if Bug::TrustsCopies.is_planted() {
            return self;
        }

        let complete = self.names.iter().rposition(|name| Some(name) == self.complete.as_ref());
        self.names.truncate(complete.map_or(0, |at| at + 1));
        debug_assert!(!self.is_begun(), "a copy claims an incarnation that may have written after it");
        self
    }

    pub fn begin(&mut self, name: String) {
        self.names.push(name);
        let excess = self.names.len().saturating_sub(NAMES_MAX);
        self.names.drain(..excess);
    }

    /// Whether earlier names may have been dropped.
    pub const fn is_full(&self) -> bool {
        self.names.len() >= NAMES_MAX
    }

    /// Restores a dropped name as the oldest, so that the name is known at least during the next incarnation.
    pub fn recall(&mut self, name: &str) {
        if self.is_full() && !self.contains(name) {
            self.names.splice(..2, [name.to_owned()]);
        }
    }

    /// Records that the last incarnation has shut down cleanly.
    pub fn complete(&mut self) {
        self.complete = self.names.last().cloned();
    }

    /// Whether the last incarnation has a name and has not shut down cleanly.
    pub fn is_begun(&self) -> bool {
        !self.last().is_empty() && self.complete.as_ref() != self.names.last()
    }

    /// Whether the directory knows only the unnamed incarnation.
    pub fn is_unnamed(&self) -> bool {
        self.names == unnamed()
    }

    /// Whether the directory holds all data of the incarnation with this name.
    pub fn contains(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name)
    }

    /// The incarnation with this name and all later ones.
    pub fn since(&self, name: &str) -> &[String] {
        let first = self.names.iter().position(|known| known == name);
        &self.names[first.unwrap_or(self.names.len())..]
    }

    pub const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub fn last(&self) -> &str {
        self.names.last().map_or("", String::as_str)
    }

    pub fn names(&self) -> &[String] {
        &self.names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(names: &[&str]) -> Incarnations {
        let mut incarnations = Incarnations::none();
        names.iter().for_each(|name| incarnations.begin((*name).to_owned()));
        incarnations
    }

    #[test]
    fn a_copy_holds_what_had_ended_when_it_was_made() {
        let mut incarnations = named(&["a", "b"]);
        assert!(incarnations.contains("a") && incarnations.contains("b") && !incarnations.contains("c"));
        assert!(
            incarnations.clone().in_copy().is_empty(),
            "it was made while the broker ran, or after a crash"
        );
        incarnations.complete();
        assert!(incarnations.clone().in_copy().contains("b"));
        incarnations.begin("c".to_owned());
        let copy = incarnations.in_copy();
        assert!(copy.contains("b") && !copy.contains("c"));
    }

    #[test]
    fn a_directory_from_before_names_holds_the_unnamed_incarnation() {
        let incarnations: Incarnations =
            serde_json::from_str(r#"{"broker_id":1,"cluster_id":"c"}"#).expect("old");
        assert!(incarnations.contains("") && !incarnations.contains("a"));
        assert!(!Incarnations::none().contains(""));
    }

    #[test]
    fn the_oldest_names_are_dropped() {
        let mut incarnations = named(&["first"]);
        (0..NAMES_MAX).for_each(|at| incarnations.begin(at.to_string()));
        assert!(!incarnations.contains("first") && incarnations.contains("0"));
        assert_eq!(incarnations.names().len(), NAMES_MAX);
    }
}
