//! Pauses a group, waits for its members, and sets its offsets meanwhile, for the commands and the console.

use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::{Admin, GroupPause};
use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_pause::Reset;
use loggos_runtime::exit::Failure;
use tokio::time::{Instant, sleep};

use crate::inspector::{extra_facts_of, extra_facts_request};
use crate::model::pause::holders;
use crate::reset::Offsets;
use crate::rights::{hides, query_of};

/// How long a temporary pause outlasts a process that was killed.
pub const LEASE: Duration = Duration::from_secs(30);
/// A temporary pause is extended when less than this is left of it.
const LEASE_LEFT_MIN: Duration = Duration::from_secs(20);
/// How long new offsets are sent again to a coordinator that has just taken the group over.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum PauseError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("group '{group}' can't be paused: {reason}")]
    Obstacle { group: GroupId, reason: String },
    #[error(
        "the pause of group '{group}' still waits for {holders}. A pause can't interrupt a handler that never \
         returns; restart such a consumer"
    )]
    HeldUp { group: GroupId, holders: String },
    #[error("the pause of group '{0}' has ended before its members gave up their partitions")]
    Ended(GroupId),
    #[error("the pause of group '{0}' has ended or was changed, so no offset was set; try again")]
    Interrupted(GroupId),
    #[error(
        "the pause of group '{0}' has ended or was changed while its offsets were being set; check them before \
         you try again"
    )]
    Unconfirmed(GroupId),
}

impl From<PauseError> for Failure {
    fn from(error: PauseError) -> Self {
        Self::failed(error)
    }
}

/// Fails if the group runs, and can't be paused.
pub fn check_pausable(group: &GroupId, status: &GroupPause) -> Result<(), PauseError> {
    match &status.obstacle {
        Some(reason) if status.until.is_none() => {
            Err(PauseError::Obstacle { group: group.clone(), reason: reason.clone() })
        }
        _ => Ok(()),
    }
}

/// Whether the user is known not to be allowed to describe the group. With AlterConfigs, such a user can
/// pause and resume the group, but sees nothing of that.
#[boxed]
pub async fn is_status_hidden(admin: &Admin, group: &GroupId) -> Result<bool, ClientError> {
    let cluster = admin.cluster();
    let request = extra_facts_request(&query_of(group));
    let response = cluster.any().await?.call(&request, cluster.config().request_timeout).await?;
    Ok(extra_facts_of(&response).is_some_and(|facts| hides(&facts, group)))
}

/// A warning if a consumer that assigns partitions itself would overwrite new offsets.
pub fn standalone_warning(group: &GroupId, status: &GroupPause) -> Option<String> {
    status.has_standalone_consumer.then(|| {
        format!(
            "A connected client has committed for group '{group}' within the last minute. If it is a consumer \
             that assigns partitions itself, it reads on and its next commit undoes the reset; stop it first."
        )
    })
}

/// The end of a pause that begins at `now`. Without a duration, it lasts until the group is resumed.
pub fn end_of(now: Timestamp, duration: Option<Duration>) -> Timestamp {
    let millis = duration.and_then(|duration| i64::try_from(duration.as_millis()).ok());
    millis.map_or(GroupPause::FOREVER, |millis| Timestamp::new(now.raw().saturating_add(millis)))
}

/// A group's committed offsets, or a share group's start offsets. A group that doesn't exist has none.
#[boxed]
pub async fn offsets_of(admin: &Admin, group: &GroupId, is_share: bool) -> Result<Offsets, ClientError> {
    if is_share {
        let offsets = admin.share_group_offsets(group).await?;
        return Ok(offsets.into_iter().filter_map(|(id, offset)| Some((id, offset.start?))).collect());
    }

    match admin.group_offsets(group).await {
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(Offsets::new()),
        result => result,
    }
}

/// Sets the offsets of a group without members, or of one that is under the pause which ends at `pause`.
#[boxed]
pub async fn set_offsets(
    admin: &Admin,
    group: &GroupId,
    is_share: bool,
    offsets: &Offsets,
    pause: Option<Timestamp>,
) -> Result<(), ClientError> {
    if is_share {
        admin.set_share_group_offsets(group, offsets).await
    } else {
        admin.reset_group_offsets(group, offsets, pause).await
    }
}

/// One user's view of a group's pause. Call `commit_starts` and `wait`, then plan, `set_offsets`, and in any
/// case `release`.
pub struct Pause {
    admin: Admin,
    group: GroupId,
    /// The pause's end, as last seen.
    until: Option<Timestamp>,
    /// Set if the group is to be paused for as long as this value is used.
    lease: Option<Lease>,
}

/// A short pause that is extended while it is needed, so that a killed process leaves no paused group.
#[derive(Default)]
struct Lease {
    /// The end that this process has set last.
    own: Option<Timestamp>,
    /// The end of somebody else's pause, which `own` has replaced.
    earlier: Option<Timestamp>,
}

impl Pause {
    /// The pause that is in force. It is never changed, so the user needs no right to alter configs.
    pub fn existing(admin: &Admin, group: &GroupId) -> Self {
        Self { admin: admin.clone(), group: group.clone(), until: None, lease: None }
    }

    /// A pause from [`Self::wait`] to [`Self::release`]. An earlier pause keeps its end.
    pub fn temporary(admin: &Admin, group: &GroupId) -> Self {
        Self { lease: Some(Lease::default()), ..Self::existing(admin, group) }
    }

    /// Commits the starts of empty partitions before the group is paused, so that consumers return to them
    /// even if the pause is held up or this process is killed. It skips no record, since none lies before.
    #[boxed]
    pub async fn commit_starts(&self, starts: &Offsets) -> Result<(), ClientError> {
        if starts.is_empty() {
            return Ok(());
        }

        self.admin.reset_group_offsets(&self.group, starts, Reset::AT_LEAST.pause).await
    }

    /// Waits until the members have given up their partitions, so that the group's offsets stand still.
    #[boxed]
    pub async fn wait(&mut self, timeout: Duration) -> Result<(), PauseError> {
        let began = Instant::now();
        loop {
            let status = self.admin.group_pause(&self.group).await?;
            let status = self.extend(status).await?;
            if status.until.is_none() {
                return Err(PauseError::Ended(self.group.clone()));
            }
            if status.is_complete {
                return Ok(());
            }
            if began.elapsed() >= timeout {
                return Err(PauseError::HeldUp { group: self.group.clone(), holders: holders(&status) });
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sets offsets, unless the group may have run since [`Self::wait`], which would outdate their plan.
    #[boxed]
    pub async fn set_offsets(&mut self, is_share: bool, offsets: &Offsets) -> Result<(), PauseError> {
        let began = Instant::now();
        let mut is_sent = false;
        loop {
            let status = self.admin.group_pause(&self.group).await?;
            if status.until != self.until {
                // The client retries a write whose response is lost, so a refused one may have taken effect.
                let error = if is_sent { PauseError::Unconfirmed } else { PauseError::Interrupted };
                return Err(error(self.group.clone()));
            }
            self.extend(status).await?;

            is_sent = true;
            let result = set_offsets(&self.admin, &self.group, is_share, offsets, self.until).await;
            let code = result.as_ref().err().and_then(ClientError::code);
            let is_early =
                matches!(code, Some(ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::NON_EMPTY_GROUP));
            if !is_early || began.elapsed() >= WRITE_TIMEOUT {
                return Ok(result?);
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends a temporary pause. If this fails, the pause ends by itself within [`LEASE`].
    #[boxed]
    pub async fn release(self) -> Result<(), ClientError> {
        let Some(Lease { own: Some(own), earlier }) = self.lease else { return Ok(()) };

        let status = self.admin.group_pause(&self.group).await?;
        // Somebody else has paused or resumed the group since, and that stays.
        if status.until != Some(own) {
            return Ok(());
        }

        match earlier.filter(|until| *until > status.now) {
            Some(until) => self.admin.pause_group(&self.group, until).await.map(drop),
            None => self.admin.resume_group(&self.group).await,
        }
    }

    /// Begins or extends a temporary pause if need be, and returns the status after that.
    async fn extend(&mut self, mut status: GroupPause) -> Result<GroupPause, PauseError> {
        if let Some(lease) = &mut self.lease {
            if status.until != lease.own {
                *lease = Lease { own: None, earlier: status.until };
            }

            let needed = end_of(status.now, Some(LEASE_LEFT_MIN));
            if status.until.is_none_or(|until| until < needed) {
                check_pausable(&self.group, &status)?;

                // Noted first, because a request that fails or is cancelled may still take effect.
                let until = end_of(status.now, Some(LEASE));
                lease.own = Some(until);
                status = self.admin.pause_group(&self.group, until).await?;
            }
        }

        self.until = status.until;
        Ok(status)
    }
}
