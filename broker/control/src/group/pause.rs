//! How the group state machines carry out an operator's pause (decision 0085): a paused group's members get
//! empty assignments, and so give up their partitions. Pure.
//!
//! Before each event, the state machine checks `loggos.group.paused.until`, and starts or ends the pause.
//! Members learn of a change only through their heartbeats, which are events, so neither pausing nor resuming
//! needs a timer.

use std::time::{Duration, Instant};

use loggos_protocol::ids::MemberId;
use loggos_protocol::kafka::consumer_protocol::{self, Partitions};

use super::classic::member::ClassicMember;
use super::classic::state::{ClassicGroupState, ClassicPhase};
use super::consumer::state::ConsumerGroupState;
use super::event::{GroupAction, LEAVING_STATIC, MemberInfo};
use super::machine::GroupStateMachine;
use super::record::{CONSUMER, HeadRecord, Kind, PauseStage};

/// The assignment strategy of Kafka Streams in the classic protocol.
const STREAMS_STRATEGY: &str = "stream";
/// The assignment strategy of Faust, a Python stream processing library. Its members need their assignor's
/// data, so such a group can't be paused.
const FAUST_STRATEGY: &str = "faust";
/// A substring of the names of all sticky assignment strategies. Their user data is only a hint for the next
/// assignment. So such a group can be paused, although the empty assignments of a pause drop that data.
const STICKY: &str = "sticky";

/// Why a group can't be paused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PauseObstacle {
    #[error("it is a Kafka Streams application, whose tasks and state stores depend on their assignments")]
    Streams,
    #[error(
        "its members are no consumers, but of the protocol type '{0:.64}', whose assignments only they read"
    )]
    OtherProtocol(String),
    #[error("its assignor '{0:.64}' puts data of its own into each assignment, which its members may need")]
    AssignorData(String),
    #[error("its members divide the partitions among themselves, through the registry")]
    MemberRun,
    #[error(
        "it has no members, and a client that is still connected has committed for it within the last minute; \
         a consumer that assigns partitions itself would read on"
    )]
    Standalone,
}

impl PauseObstacle {
    pub(super) fn of(head: &HeadRecord) -> Option<Self> {
        match head.kind {
            Kind::Classic => {
                Self::of_classic(&head.protocol_type, head.protocol.as_deref(), head.has_user_data)
            }
            Kind::Consumer | Kind::Share => None,
            Kind::Streams => Some(Self::Streams),
        }
    }

    fn of_classic(protocol_type: &str, protocol: Option<&str>, has_user_data: bool) -> Option<Self> {
        if protocol_type.is_empty() {
            return None;
        }
        if protocol_type != CONSUMER {
            return Some(Self::OtherProtocol(protocol_type.to_owned()));
        }

        let strategy = protocol?;
        if strategy == STREAMS_STRATEGY {
            return Some(Self::Streams);
        }

        let needs_data = has_user_data && !strategy.to_ascii_lowercase().contains(STICKY);
        (needs_data || strategy == FAUST_STRATEGY).then(|| Self::AssignorData(strategy.to_owned()))
    }
}

impl GroupStateMachine {
    pub(super) fn follow_pause(&mut self, now: Instant, is_paused: bool, actions: &mut Vec<GroupAction>) {
        match self {
            Self::Classic(state) => state.follow_pause(now, is_paused, actions),
            Self::Consumer(state) => state.follow_pause(is_paused),
            Self::Share(state) => state.follow_pause(is_paused),
            Self::Streams(_) => {}
        }
    }

    /// Whether an operator's pause has taken effect: no member owns a partition, and none gets one while the
    /// group stays paused. Always true for an empty group.
    pub fn has_released(&self) -> bool {
        match self {
            _ if self.is_empty() => true,
            Self::Classic(state) => state.pause == PauseStage::Released,
            Self::Consumer(state) => state.has_released(),
            Self::Share(state) => {
                state.pause == PauseStage::Withholding
                    && state.members.values().all(|member| member.assigned.is_empty())
            }
            Self::Streams(_) => false,
        }
    }

    /// The members that keep an operator's pause from taking effect, because they have yet to give up their
    /// partitions or to finish the rebalance.
    pub(super) fn pause_holders(&self) -> Vec<(&MemberId, &MemberInfo)> {
        match self {
            _ if self.has_released() => Vec::new(),
            Self::Classic(state) => {
                let holders = state.members().filter(|member| state.holds_up_pause(member));
                holders.map(|member| (&member.id, &member.info)).collect()
            }
            Self::Consumer(state) => {
                let holders = state.members().filter(|member| member.holds().next().is_some());
                holders.map(|member| (&member.id, &member.profile.info)).collect()
            }
            Self::Share(state) => {
                let holders = state.members.values().filter(|member| !member.assigned.is_empty());
                holders.map(|member| (&member.id, &member.profile.info)).collect()
            }
            Self::Streams(_) => Vec::new(),
        }
    }

    /// Whether some members may have given up their partitions because an operator paused the group, and have
    /// no new assignment yet.
    pub(super) fn may_withhold(&self) -> bool {
        match self {
            Self::Classic(state) => state.pause == PauseStage::Released && state.phase != ClassicPhase::Empty,
            Self::Consumer(state) => state.pause != PauseStage::Running,
            Self::Share(_) | Self::Streams(_) => false,
        }
    }

    /// The time within which a member of a group that can be paused must poll; `None` for an unknown member.
    pub(super) fn rebalance_timeout_of(&self, member: &MemberId) -> Option<Duration> {
        match self {
            Self::Classic(state) => Some(state.members.get(member)?.info.rebalance_timeout),
            Self::Consumer(state) => Some(state.members.get(member)?.profile.info.rebalance_timeout),
            Self::Share(_) | Self::Streams(_) => None,
        }
    }

    /// Whether a member still has the empty assignment that it got when an operator paused the group, even if
    /// the pause has just ended. Any position that such a member commits is from before the pause.
    pub fn is_withheld(&self, member: &MemberId) -> bool {
        if !self.may_withhold() {
            return false;
        }

        match self {
            Self::Consumer(state) => {
                state.members.get(member).is_some_and(|member| member.holds().next().is_none())
            }
            _ => true,
        }
    }
}

impl ClassicGroupState {
    fn can_pause(&self) -> bool {
        let protocol_type = self.protocol_type().unwrap_or_default();
        PauseObstacle::of_classic(protocol_type, self.protocol(), self.has_user_data).is_none()
    }

    fn follow_pause(&mut self, now: Instant, is_paused: bool, actions: &mut Vec<GroupAction>) {
        self.is_paused = is_paused && self.can_pause();

        if self.phase == ClassicPhase::Empty {
            self.pause = if self.is_paused { PauseStage::Released } else { PauseStage::Running };
            return;
        }

        let needs_rebalance = match self.pause {
            PauseStage::Running | PauseStage::Resuming => self.is_paused,
            // The members were sent empty assignments, but some still reported owned partitions. Once all
            // have synced, force another rebalance, so that their JoinGroup confirms that they own nothing.
            // Cooperative members rejoin by themselves, but an eager member that merely reports its last
            // assignment as owned would not.
            PauseStage::Withholding => !self.is_paused || self.members().all(|member| member.synced),
            PauseStage::Released => !self.is_paused,
        };
        // Start a rebalance only in a stable group. A rebalance that is already under way applies the pause
        // or its end anyway, in `withhold_if_paused`.
        if needs_rebalance && self.phase == ClassicPhase::Stable {
            self.begin_rebalance(now, actions);
        }
    }

    /// Replaces the leader's assignments with empty assignments, while the group is paused.
    pub(super) fn withhold_if_paused(&mut self) {
        // Check again that the group can be paused. The leader's new assignments may be the first with
        // assignor user data, which the members may need and empty assignments would drop.
        self.is_paused = self.is_paused && self.can_pause();
        if !self.is_paused {
            self.pause = PauseStage::Running;
            return;
        }

        let nothing = consumer_protocol::write_assignment(&Partitions::new());
        for member in self.members.values_mut() {
            member.assignment = nothing.clone();
        }

        // Move to `Released` once no member reports owned partitions. Never move back during the pause,
        // because an operator may have reset the offsets since. A member that reports partitions later had
        // been removed from the group before, and must not commit for them.
        if self.pause != PauseStage::Released {
            let is_revoking = self.members().any(|member| self.claims_partitions(member));
            self.pause = if is_revoking { PauseStage::Withholding } else { PauseStage::Released };
        }
    }

    /// Whether the member's last JoinGroup listed partitions that it still owns, as members with a
    /// cooperative assignor do.
    fn claims_partitions(&self, member: &ClassicMember) -> bool {
        let metadata = member.metadata(self.protocol().unwrap_or_default());
        consumer_protocol::subscription(&metadata)
            .is_some_and(|subscription| subscription.owned.values().any(|owned| !owned.is_empty()))
    }

    fn holds_up_pause(&self, member: &ClassicMember) -> bool {
        match self.phase {
            ClassicPhase::PreparingRebalance => member.joining.is_none(),
            ClassicPhase::CompletingRebalance => self.leader.as_ref() == Some(&member.id),
            ClassicPhase::Stable | ClassicPhase::Empty => {
                self.pause == PauseStage::Running || self.claims_partitions(member)
            }
        }
    }
}

impl ConsumerGroupState {
    fn follow_pause(&mut self, is_paused: bool) {
        let have_resumed = || self.members().all(|member| member.epoch == self.assignment_epoch);
        let stage = match self.pause {
            _ if is_paused => PauseStage::Withholding,
            PauseStage::Running => PauseStage::Running,
            PauseStage::Resuming if have_resumed() => PauseStage::Running,
            PauseStage::Withholding | PauseStage::Released | PauseStage::Resuming => PauseStage::Resuming,
        };
        if stage == self.pause {
            return;
        }

        self.pause = stage;
        self.members.is_head_dirty = true;
        if stage != PauseStage::Running {
            self.refresh_target();
            self.release_absent_if_paused();
        }
    }

    pub(super) fn has_released(&self) -> bool {
        self.pause == PauseStage::Withholding && self.owners.is_empty()
    }

    /// In a paused group, releases the partitions of the static members that have left temporarily. Their
    /// processes have ended, and a pause would otherwise wait for their sessions to expire.
    pub(super) fn release_absent_if_paused(&mut self) {
        if self.pause != PauseStage::Withholding {
            return;
        }

        let mut released = Vec::new();
        for member in self.members.values_mut() {
            if member.epoch == LEAVING_STATIC && !member.assigned.is_empty() {
                for topic_partition in std::mem::take(&mut member.assigned) {
                    self.owners.remove(&topic_partition);
                }
                released.push(member.id.clone());
            }
        }
        self.members.dirty.extend(released);
    }
}
