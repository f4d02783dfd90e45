//! `loggos apply`: shows how a cluster differs from a file, and removes the differences.

use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use loggos_client::ClientError;
use loggos_client::admin::Admin;
use loggos_inspect::model::humanize::count;
use loggos_protocol::acl::Acl;
use loggos_runtime::exit::Failure;
use loggos_runtime::json::{self, Shown};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::telemetry::{complain, complain_with_list};
use loggos_runtime::terminal;
use serde_json::json;

use super::difference::Difference;
use super::excess;
use super::execute::{self, Races};
use super::file::DeclaredFile;
use super::plan::Change;
use super::review::{Rejection, Review};

pub const EXAMPLES: &str = r#"The file is TOML:
  [topics.orders]
  partitions = 12
  config.retention.ms = "30d"

  [groups.billing]
  config.share.delivery.count.limit = 10

  [users.shop]
  password-env = "SHOP_PASSWORD"     # or password-file

  [[acls]]
  user = "shop"
  operations = ["read", "write"]
  resource = "topic"
  name = "orders*"

  [[quotas]]
  user = "shop"
  produce = "10MB/s"

A topic, group or user of the file loses the configs, quotas and allowing ACLs that the file lacks. A user that is only in [[acls]] or [[quotas]] keeps such ACLs, and they fail the run. A user that the file lacks keeps its access, with a warning.

Exit codes: 0 all of the file is in force; 1 it failed, or a user of the file is still allowed more; 2 the file is refused, and nothing was changed; 3 --check found differences."#;

/// The exit code of a file that can't be applied as it is.
const REFUSED: u8 = 2;
/// The exit code of `--check` for a valid file from which the cluster differs.
const DIFFERS: u8 = 3;

/// Options of `loggos apply`.
#[derive(Args)]
pub struct Options {
    /// The topics, group configs, users, ACLs and quotas that should exist
    file: PathBuf,

    /// Only show the differences, and exit with 3 if there are any
    #[arg(long)]
    check: bool,

    /// Only show the differences, and exit with 0 also if there are any
    #[arg(long, conflicts_with = "check")]
    dry_run: bool,

    /// Apply the file even if topics then delete stored records sooner
    #[arg(long)]
    allow_data_loss: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

impl Options {
    const fn is_preview(&self) -> bool {
        self.check || self.dry_run
    }
}

/// One run of the command, over all its attempts.
struct Run {
    options: Options,
    is_json: bool,
    applied: Vec<Difference>,
    /// The differences of the latest plan that are still there.
    pending: Vec<Difference>,
    /// The allowances of the latest plan that the file lacks, and that this command doesn't delete.
    excess_acls: Vec<Acl>,
    /// The notes, and the losses of records, that have been reported.
    warnings: Vec<String>,
}

pub async fn run(Shown { options, json }: Shown<Options>) -> Result<(), Failure> {
    let file = DeclaredFile::read(&options.file).map_err(Failure::usage)?;
    let admin = options.bootstrap.admin().await?;

    let mut run = Run {
        options,
        is_json: json,
        applied: Vec::new(),
        pending: Vec::new(),
        excess_acls: Vec::new(),
        warnings: Vec::new(),
    };
    let outcome = run.converge(&file, &admin).await;

    if json {
        let applied = run.applied.iter().map(|difference| difference.to_json(true));
        let pending = run.pending.iter().map(|difference| difference.to_json(false));
        let excess = run.excess_acls.iter().map(|acl| Difference::of_excess(acl).to_json(false));
        let differences = Vec::from_iter(applied.chain(pending).chain(excess));
        let report = json!({ "differences": differences, "warnings": run.warnings });
        let printed = json::print(&report);
        return outcome.and(printed);
    }
    outcome
}

/// The last line of a run that has found no difference.
const fn verdict(review: &Review) -> &'static str {
    if review.has_omissions {
        "nothing to change, but see the warning"
    } else {
        "the cluster matches the file"
    }
}

impl Run {
    async fn converge(&mut self, file: &DeclaredFile, admin: &Admin) -> Result<(), Failure> {
        let mut races = Races::default();
        let if_unchanged = loop {
            let mut review = match Review::of(file, admin).await {
                Ok(review) => review,
                Err(error) if races.should_retry(&error).await => continue,
                Err(error) => return Err(self.interrupted(&error)),
            };
            if self.options.is_preview() {
                // A check needs only the rights to read.
                review.rejections.retain(|rejection| !rejection.is_denial());
            }
            if let Some(first) = review.rejections.first()
                && races.should_retry(&first.error).await
            {
                continue;
            }

            self.show(&review);
            self.refuse_obstacles(&review)?;
            if self.options.is_preview() {
                return self.conclude_check(&review);
            }
            review.losses.values().for_each(|loss| self.warn(loss));

            let verdict = verdict(&review);
            match self.make(admin, review.changes).await {
                Ok(()) => break verdict,
                Err(error) if races.should_retry(&error).await => {
                    self.print("the cluster has changed meanwhile; comparing again");
                }
                Err(error) => return Err(self.interrupted(&error)),
            }
        };

        match self.applied.len() {
            0 if self.excess_acls.is_empty() => self.print(if_unchanged),
            0 => {}
            made => self.print(format_args!("made {}", count(made, "change"))),
        }
        self.check_no_excess()
    }

    fn check_no_excess(&self) -> Result<(), Failure> {
        if self.excess_acls.is_empty() {
            return Ok(());
        }

        let message = "all of the file is in force, but the cluster allows its users more:".to_owned();
        Err(Failure::Listed(message, self.excess_acls.iter().map(excess::describe).collect()))
    }

    fn show(&mut self, review: &Review) {
        self.pending = review.changes.iter().flat_map(Difference::of).collect();
        self.pending.iter().for_each(|difference| self.print(difference));

        self.excess_acls.clone_from(&review.excess_acls);
        self.excess_acls.iter().for_each(|acl| self.print(Difference::of_excess(acl)));

        review.notes.iter().for_each(|note| self.warn(note));
    }

    /// Fails unless the whole plan can be made, and may be.
    fn refuse_obstacles(&self, review: &Review) -> Result<(), Failure> {
        let mut obstacles = Vec::from_iter(review.rejections.iter().map(Rejection::to_string));
        obstacles.extend(review.conflicts.iter().cloned());
        if !self.options.allow_data_loss && !self.options.is_preview() {
            let losses = review.losses.values();
            obstacles.extend(losses.map(|loss| format!("{loss} Add --allow-data-loss to accept that.")));
        }
        if obstacles.is_empty() {
            return Ok(());
        }

        let message = format!("the file can't be applied; {}", self.progress());
        if self.applied.is_empty() && review.rejections.iter().all(Rejection::is_invalid) {
            complain_with_list(&message, &obstacles);
            return Err(Failure::Reported(REFUSED));
        }
        Err(Failure::Listed(message, obstacles))
    }

    fn conclude_check(&mut self, review: &Review) -> Result<(), Failure> {
        for loss in review.losses.values() {
            self.warn(&format!("{loss} Applying that takes --allow-data-loss."));
        }
        for acl in &review.excess_acls {
            self.warn(&excess::describe(acl));
        }

        let differences = self.pending.len() + self.excess_acls.len();
        if differences == 0 {
            self.print(verdict(review));
            return Ok(());
        }
        self.print(format_args!("{}; nothing was changed", count(differences, "difference")));
        if self.options.dry_run { Ok(()) } else { Err(Failure::Reported(DIFFERS)) }
    }

    /// Makes the changes in order, up to the first that fails.
    async fn make(&mut self, admin: &Admin, mut changes: Vec<Change>) -> Result<(), ClientError> {
        // A new password closes its user's connections, so that of this command's own user comes last.
        let login = admin.cluster().security().settings().sasl;
        let own_user = login.as_ref().and_then(|login| login.user());
        changes.sort_by_key(
            |change| matches!(change, Change::SetPassword { user, .. } if Some(user.as_str()) == own_user),
        );

        for (index, change) in changes.iter().enumerate() {
            if let Err(error) = execute::make(admin, change).await {
                self.pending = changes[index..].iter().flat_map(Difference::of).collect();
                return Err(error);
            }
            self.applied.extend(Difference::of(change));
        }
        self.pending.clear();
        execute::notes_on_revocations(admin, &changes).await.iter().for_each(|note| self.warn(note));
        execute::notes_on_compaction_lags(admin, &changes).await.iter().for_each(|note| self.warn(note));
        Ok(())
    }

    fn interrupted(&self, error: &ClientError) -> Failure {
        if self.pending.is_empty() {
            return Failure::Failed(format!("{error}; {}", self.progress()));
        }
        let message = format!(
            "{error}; {} of the changes were made. Run the command again to make the rest:",
            self.applied.len()
        );
        Failure::Listed(message, self.pending.iter().map(Difference::to_string).collect())
    }

    fn progress(&self) -> String {
        match self.applied.len() {
            0 => "nothing was changed".to_owned(),
            made => format!("it stopped after {}", count(made, "change")),
        }
    }

    /// A failed write neither stops the changes nor decides the exit code.
    fn print(&self, line: impl Display) {
        if !self.is_json {
            let _ = writeln!(terminal::stdout(), "{line}");
        }
    }

    fn warn(&mut self, warning: &str) {
        if !self.warnings.iter().any(|known| known == warning) {
            complain(warning);
            self.warnings.push(warning.to_owned());
        }
    }
}
