//! `loggos group pause` and `loggos group resume`.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use loggos_client::admin::{Admin, ConfigChange, GroupPause};
use loggos_inspect::model::pause::until_text;
use loggos_inspect::pause::{self, Pause, PauseError};
use loggos_inspect::{Inspector, Uncommitted};
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::group_pause;
use loggos_protocol::printable::shell_word;
use loggos_runtime::instant::duration;
use loggos_runtime::telemetry::{complain, complain_with_list};
use loggos_runtime::terminal;

use crate::{Failure, preview};

pub const EXAMPLES: &str = "Examples:
  loggos group pause billing --for 2h   its members stay in the group, and get no records
  loggos group pause billing            until it is resumed
  loggos group resume billing";

/// A wait that takes longer names who holds it up. Members normally notice a pause within a heartbeat or two.
const NOTICE_AFTER: Duration = Duration::from_secs(8);

/// The options of `loggos group pause`.
#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// End the pause after this long: 90s, 15m, 2h [default: when the group is resumed]
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    duration: Option<Duration>,

    #[command(flatten)]
    pausing: Pausing,
}

/// The options of the commands that pause a group.
#[derive(Args)]
#[group(skip)]
pub struct Pausing {
    /// How long to wait for the group's consumers to release their partitions
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "60s")]
    pub timeout: Duration,

    /// Pause even if a partition has no committed offset; its consumer may then skip the records that arrive
    /// during the pause. Empty partitions get no commit in a topic in which the group has no offsets
    #[arg(long)]
    allow_data_loss: bool,
}

impl Pausing {
    /// Finds out what a pause has to commit first, and what it could lose.
    pub async fn uncommitted(
        &self,
        admin: &Admin,
        group: &GroupId,
        status: &GroupPause,
    ) -> Result<Uncommitted, Failure> {
        let mut uncommitted = preview::inspector(admin).await?.uncommitted(group, status).await?;
        if self.allow_data_loss {
            uncommitted.allow_data_loss();
        }
        Ok(uncommitted)
    }

    /// Fails if a pause could lose records, unless the user accepts that.
    pub fn check(&self, uncommitted: &Uncommitted) -> Result<(), Failure> {
        match uncommitted.risk() {
            Some(risk) if !self.allow_data_loss => {
                let message = format!("{risk}, or pause anyway with --allow-data-loss");
                Err(Failure::Listed(message, uncommitted.remedies()))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the pause is complete.
    pub async fn wait(&self, pause: &mut Pause) -> Result<(), PauseError> {
        let quiet = self.timeout.min(NOTICE_AFTER);
        match pause.wait(quiet).await {
            Err(PauseError::HeldUp { holders, .. }) if quiet < self.timeout => {
                complain(&format!("the pause waits for {holders}"));
                pause.wait(self.timeout - quiet).await
            }
            result => result,
        }
    }
}

pub async fn pause(admin: &Admin, group: &GroupId, options: Options) -> Result<(), Failure> {
    if options.duration.is_some_and(|duration| duration < Duration::from_secs(1)) {
        return Err(Failure::usage("--for must be at least 1s; `loggos group resume` ends a pause"));
    }

    if pause::is_status_hidden(admin, group).await? {
        return Err(Failure::Failed(format!(
            "this user may not describe group {group}, and so could not see its members stop; nothing was \
             paused. A pause needs Describe and AlterConfigs on the group"
        )));
    }

    // Brokers also pause a group that doesn't exist, which would hide a misspelt name.
    admin.describe_group(group).await?;
    let status = admin.group_pause(group).await?;
    pause::check_pausable(group, &status)?;

    // In a group that is paused already, the consumers have no positions left to lose.
    let uncommitted = options.pausing.uncommitted(admin, group, &status).await?;
    if status.until.is_none() {
        options.pausing.check(&uncommitted)?;
    }
    announce(&uncommitted);

    let mut pause = Pause::existing(admin, group);
    pause.commit_starts(&uncommitted.empty).await?;

    // The lookups may have waited for a broker, which must not shorten the pause.
    let status = admin.group_pause(group).await?;
    let until = pause::end_of(status.now, options.duration);
    admin.pause_group(group, until).await?;
    if let Some(earlier) = status.until.filter(|earlier| *earlier != until) {
        complain(&format!("this replaces the pause {}", until_text(earlier, status.now)));
    }

    // The group is paused whether or not its retention can be looked up.
    let describe = async |inspector: &Inspector| {
        let Ok(mut model) = inspector.group(group).await else { return Vec::new() };
        Vec::from_iter(inspector.preview_pause(&mut model, until).await)
    };
    preview::report(&preview::effects(admin, describe).await.unwrap_or_default(), None)?;

    match options.pausing.wait(&mut pause).await {
        Ok(()) => {}
        Err(error @ PauseError::HeldUp { .. }) => {
            let resume = format!("loggos group resume {}", shell_word(group.as_str()));
            return Err(Failure::Failed(format!("{error}. The pause stays in force; `{resume}` ends it")));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(writeln!(terminal::stdout(), "group {group} is paused {}", until_text(until, status.now))?)
}

/// Resumes a group that the user may not describe. Its config tells whether it has a pause.
async fn resume_unseen(admin: &Admin, group: &GroupId) -> Result<(), Failure> {
    // If this is denied, so is the change below, whose error names the right that a resume needs.
    let configs = admin.describe_group_configs(group).await;
    if configs.is_ok_and(|configs| !configs.iter().any(|one| one.name == group_pause::CONFIG && one.is_own)) {
        return Ok(writeln!(terminal::stdout(), "group {group} is not paused")?);
    }

    admin.alter_group_configs(group, &[ConfigChange::Delete(group_pause::CONFIG.to_owned())]).await?;
    Ok(writeln!(terminal::stdout(), "group {group} is resumed")?)
}

/// Says what a pause that is about to begin commits, and what it may lose.
pub fn announce(uncommitted: &Uncommitted) {
    for note in uncommitted.notes() {
        complain(&note);
    }
    for warning in uncommitted.warnings() {
        complain(&format!("warning: {warning}"));
    }
}

pub async fn resume(admin: &Admin, group: &GroupId) -> Result<(), Failure> {
    if pause::is_status_hidden(admin, group).await? {
        return resume_unseen(admin, group).await;
    }

    let status = admin.group_pause(group).await?;
    if status.until.is_none() {
        // This fails for a misspelt name.
        admin.describe_group(group).await?;
        return Ok(writeln!(terminal::stdout(), "group {group} is not paused")?);
    }

    // Retention may have passed a commit during the pause. The group is resumed even if the lookup fails.
    let look_up = async |inspector: &Inspector| inspector.uncommitted(group, &status).await;
    if let Some(Ok(uncommitted)) = preview::briefly(admin, look_up).await
        && let Some(risk) = uncommitted.risk()
    {
        complain_with_list(&format!("warning: {risk}"), &uncommitted.remedies());
    }

    admin.resume_group(group).await?;
    Ok(writeln!(terminal::stdout(), "group {group} is resumed")?)
}
