//! The incarnations (registrations) of a broker whose data a directory holds completely. Each incarnation
//! gets a random name. The registry stores each broker's latest name, and only a directory that knows this
//! name has the data that the broker had in sync. Pure.

use serde::{Deserialize, Serialize};

use crate::planted::Bug;

/// The most incarnation names (one for each run of the broker) that a log directory keeps. The broker's
/// registration lists these names, so that the controller can elect the broker for a partition that waits for
/// the data of one of those runs.
const NAMES_MAX: usize = 32;
const WITHOUT_REPLICA: char = '!';

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnations {
    /// The incarnations' names, oldest first. An empty name stands for a registration from before there were
    /// names.
    #[serde(rename = "lives", default = "unnamed")]
    names: Vec<String>,
    /// The name of the broker's last run that shut down cleanly. A copy of the directory that has this value
    /// was made after that shutdown, and so holds all data of that run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complete: Option<String>,
}

/// Builds the name of an incarnation (a registered run of the broker): `random`, followed by `+` and the
/// number of log directories if there are several. Other brokers never parse a name, and only compare it.
pub fn name(random: &str, directories: usize) -> String {
    if directories == 1 { random.to_owned() } else { format!("{random}+{directories}") }
}

/// How many log directories the incarnation with this name had.
pub fn directories_of(name: &str) -> usize {
    name.rsplit_once('+').and_then(|(_, count)| count.parse().ok()).unwrap_or(1)
}

/// Appends `!` to the incarnation name `name`. A partition waits for such a marked name if the broker still
/// has the log directories of that run, but has since removed the partition's replica from them.
///
/// No broker registration lists a marked name, so the controller doesn't elect the broker just for having
/// those directories. The wait ends only when the broker finds a log of the partition.
pub fn without_replica(name: &str) -> String {
    format!("{}{WITHOUT_REPLICA}", plain(name))
}

/// Returns the incarnation name that a partition waits for, without the `!` that `without_replica` may have
/// appended.
pub fn plain(awaited: &str) -> &str {
    awaited.trim_suffix(WITHOUT_REPLICA)
}

fn unnamed() -> Vec<String> {
    vec![String::new()]
}

impl Incarnations {
    /// The empty list, for a log directory that has no data from any run of this broker: it is empty, or
    /// belonged to another broker.
    pub const fn none() -> Self {
        Self { names: Vec::new(), complete: None }
    }

    /// The list for the log directory of a newly assigned broker id. It has only the empty name, which is
    /// what the registry reports as the last incarnation (run) of an id that has never registered.
    pub fn of_new_id() -> Self {
        Self { names: unnamed(), complete: None }
    }

    /// Cuts the list down to the incarnations (runs of the broker) whose data a copy of the directory
    /// certainly holds: those up to the last clean shutdown. The copy may have been made in the middle of any
    /// later run.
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

    /// Whether the list has reached `NAMES_MAX`, so that the names of the oldest incarnations may have been
    /// dropped.
    pub const fn is_full(&self) -> bool {
        self.names.len() >= NAMES_MAX
    }

    /// Puts `name`, which was dropped from the full list, back as the oldest entry. It replaces the two
    /// oldest names, so that the next `begin` has room and doesn't drop `name` again.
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

    /// Whether the list has only the empty name. That name stands for a run of a version without incarnation
    /// names, an import from Kafka, or a new broker id.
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
