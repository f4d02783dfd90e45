//! `loggos coordinator recover`: shows the state of a stopped survivor, and makes a new ensemble out of it.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use loggos_coordinator::recovery::{PeerState, RecoveryError, RecoveryPreview, Survivor};
use loggos_inspect::model::humanize;
use loggos_protocol::printable::shell_word;
use loggos_runtime::credentials::default_data_dirs;
use loggos_runtime::private_file::security_files;
use loggos_runtime::terminal;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::{Trust, TrustOptions};

use crate::{Failure, preview};

const CONSEQUENCES: &str = "
Whatever the coordinator decided after this server's last entry is lost: topics, configs, ACLs, users, committed
offsets, transactions and ISR changes. If several servers survive, recover the one with the highest slot.
All sessions end. Epochs and ids skip ahead, so that none is issued twice.
The other servers must stay down: two of them that cannot reach this one would go on as the old coordinator.
";

/// The survivor, and the confirmation.
#[derive(Args)]
pub struct Options {
    /// The data directory of the surviving server, which must be stopped [default: ./loggos-data, or
    /// /var/lib/loggos]
    #[arg(long, env = "LOGGOS_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// Recover; without this, only show what may be lost
    #[arg(long)]
    yes: bool,

    /// Only show what may be lost, and exit with 0 if --yes would recover
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

pub async fn run(Options { data_dir, yes, dry_run }: Options) -> Result<(), Failure> {
    let invalid = |why: &dyn std::fmt::Display| Failure::Usage(format!("--data-dir: {why}"));
    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let candidates = data_dir.map_or_else(|| default_data_dirs().collect(), |given| vec![given]);
    let Some((data_dir, owner)) = candidates.iter().find_map(|dir| Some((dir.clone(), owner_of_data(dir)?)))
    else {
        let absent = candidates.into_iter().map(|dir| RecoveryError::NoMember(dir).to_string());
        return Err(invalid(&Vec::from_iter(absent).join(", and ")));
    };

    // The server's own user could not open files that root creates, so not even the lock is taken.
    if owner != rustix::process::geteuid().as_raw() {
        let flag = match (yes, dry_run) {
            (true, _) => " --yes",
            (_, true) => " --dry-run",
            _ => "",
        };
        return Err(invalid(&format!(
            "run this as the directory's owner: sudo -u '#{owner}' loggos coordinator recover --data-dir {}{flag}",
            shell_word(&std::path::absolute(&data_dir)?.to_string_lossy())
        )));
    }

    let _lock = loggos_runtime::data_dir::claim(&data_dir).map_err(Failure::usage)?;
    let dir = data_dir.join("coordinator");
    let survivor = Survivor::open(&disk, &dir).map_err(|error| invalid(&error))?;
    let shown_dir = loggos_protocol::printable::escape(&data_dir.to_string_lossy()).into_owned();
    let mut text = format!("{:<18}{shown_dir}\n{}", "data directory", describe(survivor.preview()));
    if survivor.is_standalone() {
        return Ok(writeln!(
            terminal::unescaped_stdout(),
            "{text}\nThis server is a coordinator of its own already: start it."
        )?);
    }

    let names = vec!["localhost".to_owned()];
    let files = Some(security_files(&data_dir));
    let trust = Trust::open(TrustOptions { files, names, ..TrustOptions::default() });
    let peers = survivor.peers(&trust.map_err(|error| invalid(&error))?).await;
    for (member, state) in &peers {
        let state = match state {
            PeerState::Lost => "does not respond as a member",
            PeerState::Running => "runs without a leader, and may have more: stop it, and compare",
            PeerState::WithoutVote => "runs without a leader, and can't vote: stop it",
            PeerState::Serving => "runs and has a leader",
            PeerState::Recovered => "has been recovered already",
        };
        text += &format!("{:<18}{} {state}\n", format!("server {}", member.id), member.peer);
    }

    write!(terminal::unescaped_stdout(), "{text}{CONSEQUENCES}")?;

    // Recovery gives up what only the other servers have, and must not leave two ensembles. So it goes on
    // only if no peer responds as a member. A peer that is merely cut off looks the same as a lost one;
    // with --yes the operator vouches that all are down.
    let any = |expected| peers.iter().any(|(_, state)| *state == expected);
    let obstacle = if any(PeerState::Recovered) {
        Some("start this server, and it joins the recovered coordinator".to_owned())
    } else if any(PeerState::Serving) || survivor.has_majority(&peers) {
        Some("the coordinator still has a majority; start this server again".to_owned())
    } else if any(PeerState::Running) || any(PeerState::WithoutVote) {
        Some("stop the other servers of the coordinator first".to_owned())
    } else {
        None
    };
    if let Some(obstacle) = obstacle {
        return Err(Failure::Failed(format!("nothing is changed; {obstacle}")));
    }

    if !yes {
        return preview::unconfirmed(dry_run);
    }

    let ensemble =
        survivor.recover().map_err(|error| Failure::Failed(format!("{error}; run the recovery again")))?;
    let next = "Start it as before, and then the other servers or their replacements.";
    Ok(writeln!(
        terminal::unescaped_stdout(),
        "\nThis server is now the only member of coordinator {ensemble}.\n{next}"
    )?)
}

/// The user who owns the coordinator's files in a data directory; `None` if it has none. A directory that
/// this user may not enter is taken to have them.
fn owner_of_data(data_dir: &Path) -> Option<u32> {
    let metadata = match data_dir.join("coordinator").metadata() {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => data_dir.metadata().ok()?,
        found => found.ok()?,
    };
    metadata.is_dir().then(|| metadata.uid())
}

fn describe(preview: &RecoveryPreview) -> String {
    let time =
        preview.time.map_or_else(|| "none".to_owned(), |at| humanize::time(at, "%Y-%m-%d %H:%M:%S UTC"));
    let mut text = String::new();
    let mut row = |label: &str, value: &dyn std::fmt::Display| text += &format!("{label:<18}{value}\n");

    row("coordinator", &preview.ensemble);
    row("this server", &preview.server);
    row("last slot", &format!("{} ({} not known to be chosen)", preview.slot, preview.unconfirmed));
    row("last zxid", &preview.zxid);
    row("last entry", &time);
    row("nodes", &preview.nodes);
    row("sessions", &preview.sessions);
    if preview.has_lost_votes {
        row("corruption", &"votes on this disk are lost, so earlier entries may be too");
    }
    for (broker, count) in &preview.in_sync {
        row(
            &format!("broker {broker}"),
            &format!("in sync for {count} of {} partitions", preview.partitions),
        );
    }
    text
}
