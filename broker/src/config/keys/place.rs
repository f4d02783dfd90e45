//! The configs with a broker's id and addresses. Tools read them; command-line options set them. Called by `keys`.

use super::{Key, Set};
use crate::config::value::{ANY, Kind, at_least};

/// The default listener's name.
pub const LISTENER: &str = "PLAINTEXT";

const fn place(name: &'static str, kind: Kind, option: &'static str, doc: &'static str) -> Key {
    Key::unset(name, kind, doc).only(Set::ByOption(option))
}

const ID: &str = "This broker's id.";
const LISTS: Kind = Kind::List(&[]);

/// Each is reported if its value is known.
pub const PLACE_KEYS: &[Key] = &[
    place("broker.id", Kind::Int(at_least(0)), "--broker-id", ID),
    place("broker.rack", Kind::Text, "--rack", "The rack or zone of this machine."),
    place("log.dirs", LISTS, "--data-dir", "Where the logs are."),
    place("node.id", Kind::Int(at_least(0)), "--broker-id", ID),
    place("zookeeper.connect", Kind::Text, "--coordinator", "The coordination servers."),
    place(
        "zookeeper.session.timeout.ms",
        Kind::Int(ANY),
        "--session-timeout-ms",
        "This broker's session timeout.",
    ),
];
