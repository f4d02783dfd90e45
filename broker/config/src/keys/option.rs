//! The configs with a broker's id and addresses. Tools read them; command-line options set them.

use crate::key::{Key, UpdateMode};
use crate::value::{ANY, Kind, at_least};

/// The default listener's name.
pub const LISTENER: &str = "PLAINTEXT";

const fn option(name: &'static str, kind: Kind, flag: &'static str, doc: &'static str) -> Key {
    Key { update_mode: UpdateMode::ByOption(flag), ..Key::new(name, kind, doc) }
}

const ID: &str = "This broker's id.";

/// Each is reported if its value is known.
pub const OPTION_KEYS: &[Key] = &[
    option("broker.id", Kind::Int(at_least(0)), "--broker-id", ID),
    option("broker.rack", Kind::Text, "--rack", "The rack or zone of this machine."),
    option("log.dirs", Kind::List(&[]), "--log-dirs", "Where the logs are."),
    option("node.id", Kind::Int(at_least(0)), "--broker-id", ID),
    option("zookeeper.connect", Kind::Text, "--coordinator", "The coordination servers."),
    option(
        "zookeeper.session.timeout.ms",
        Kind::Int(ANY),
        "--session-timeout-ms",
        "This broker's session timeout.",
    ),
];
