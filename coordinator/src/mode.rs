//! What a server does in its ensemble at present, in ZooKeeper's terms.

use serde::{Serialize, Serializer};

/// A server's mode, as its status and the four-letter words report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerMode {
    Leader,
    Follower,
    /// A member that holds the tree but has no vote, and follows a leader.
    Observer,
    /// A member that holds no tree and only takes part in voting, and follows a leader.
    Witness,
    /// The only member of its ensemble.
    Standalone,
    /// The server has no leader, and serves read-only clients.
    ReadOnly,
    /// The server has no leader, and serves no clients.
    #[default]
    Looking,
    /// The server is no longer a member.
    Removed,
}

impl ServerMode {
    /// The mode's name in the status and in four-letter words. Tools and ZooKeeper's clients depend on these
    /// strings.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Witness => "witness",
            Self::Standalone => "standalone",
            Self::ReadOnly => "read-only",
            Self::Looking => "looking",
            Self::Removed => "removed",
        }
    }

    /// Whether health checks are told that the server is serving.
    pub const fn serves(self) -> bool {
        !matches!(self, Self::Looking | Self::Removed)
    }
}

impl Serialize for ServerMode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
