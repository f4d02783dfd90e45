//! The lives (registrations) of a broker whose data a directory holds completely. A life is named by a random
//! word when it begins; the registry remembers the last one of each broker, and only a directory that knows
//! this name has what that broker had in sync. Pure. Called by `identity` and `registration`; the simulation
//! in `tests/cluster_sim` runs the same code.

use serde::{Deserialize, Serialize};

/// So many lives are remembered: a partition that waits for one of them has a leader as soon as a controller sees us.
const REMEMBERED: usize = 32;

/// The lives that a directory knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lives {
    /// Their names, the last one last. One without a name was registered before there were names.
    #[serde(rename = "lives", default = "unnamed")]
    names: Vec<String>,
    /// The last life that ended with everything on disk and nothing to come: a copy made since holds all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complete: Option<String>,
}

fn unnamed() -> Vec<String> {
    vec![String::new()]
}

impl Lives {
    /// Those of a directory that is empty, or was another's.
    pub const fn none() -> Self {
        Self { names: Vec::new(), complete: None }
    }

    /// Those of a directory for a number that nobody has had.
    pub fn of_new_number() -> Self {
        Self { names: unnamed(), complete: None }
    }

    /// The lives that a copy of the directory holds: it may have been made during the last ones.
    pub fn copied(mut self) -> Self {
        let complete = self.names.iter().rposition(|name| Some(name) == self.complete.as_ref());
        self.names.truncate(complete.map_or(0, |at| at + 1));
        self
    }

    /// Begins a life.
    pub fn begin(&mut self, name: String) {
        self.names.push(name);
        let forgotten = self.names.len().saturating_sub(REMEMBERED);
        self.names.drain(..forgotten);
    }

    /// The last life has ended, with everything on disk.
    pub fn complete(&mut self) {
        self.complete = self.names.last().cloned();
    }

    /// Whether the last one has a name and hasn't been completed.
    pub fn is_begun(&self) -> bool {
        !self.last().is_empty() && self.complete.as_ref() != self.names.last()
    }

    /// Whether all that is known is a life without a name.
    pub fn is_unnamed(&self) -> bool {
        self.names == unnamed()
    }

    /// Whether the directory holds everything that a broker had in the life of this name.
    pub fn hold(&self, name: &str) -> bool {
        self.names.iter().any(|known| known == name)
    }

    /// Whether it has been used in any life.
    pub const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The last one.
    pub fn last(&self) -> &str {
        self.names.last().map_or("", String::as_str)
    }

    /// Their names, the last one last.
    pub fn names(&self) -> &[String] {
        &self.names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lived(names: &[&str]) -> Lives {
        let mut lives = Lives::none();
        names.iter().for_each(|name| lives.begin((*name).to_owned()));
        lives
    }

    #[test]
    fn a_copy_holds_what_had_ended_when_it_was_made() {
        let mut lives = lived(&["a", "b"]);
        assert!(lives.hold("a") && lives.hold("b") && !lives.hold("c"));
        assert!(lives.clone().copied().is_empty(), "it was made while something went on, or after a crash");
        lives.complete();
        assert!(lives.clone().copied().hold("b"));
        lives.begin("c".to_owned());
        let copy = lives.copied();
        assert!(copy.hold("b") && !copy.hold("c"));
    }

    #[test]
    fn a_directory_from_before_there_were_names_holds_the_life_without_one() {
        let lives: Lives = serde_json::from_str(r#"{"broker_id":1,"cluster_id":"c"}"#).expect("old");
        assert!(lives.hold("") && !lives.hold("a"));
        assert!(!Lives::none().hold(""));
    }

    #[test]
    fn only_so_many_are_remembered() {
        let mut lives = lived(&["first"]);
        (0..REMEMBERED).for_each(|at| lives.begin(at.to_string()));
        assert!(!lives.hold("first") && lives.hold("0"));
        assert_eq!(lives.names().len(), REMEMBERED);
    }
}
