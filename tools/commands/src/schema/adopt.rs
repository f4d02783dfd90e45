//! `loggos schema adopt`: makes a `_schemas` that another schema registry has written writable.

use std::io::Write;

use clap::Args;
use loggos_client::admin::{Admin, ConfigChange, ConfigOwner};
use loggos_runtime::options::Bootstrap;
use loggos_runtime::terminal;
use loggos_schema_registry::{Error, Inventory, Store, TOPIC, WRITABLE};

use crate::Failure;

/// How often the brokers are asked whether they have the new config, a tenth of a second apart.
const ATTEMPTS: usize = 100;

/// How to adopt.
#[derive(Args)]
#[command(after_help = "Stop the old schema registry first, and then the mirror that copies _schemas.")]
pub struct Options {
    /// Only check the topic
    #[arg(long)]
    dry_run: bool,

    /// Adopt it despite ids with two schemas, missing references or schemas that can't be parsed
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

pub async fn run(options: &Options) -> Result<(), Failure> {
    let cluster = options.bootstrap.cluster().await?;
    let store = Store::of(&cluster);
    let absent = || Failure::failed("there is no topic _schemas; the first registration creates it");
    let Inventory { subjects, versions, problems, notes } =
        store.inventory().await.map_err(Failure::failed)?.ok_or_else(absent)?;

    let say = |line: &str| writeln!(terminal::stdout(), "{line}");
    say(&format!("{TOPIC} has {versions} versions in {subjects} subjects"))?;
    notes.iter().try_for_each(|note| say(note))?;
    if !problems.is_empty() && !options.force {
        return Err(Failure::Listed(
            "nothing was changed; --force adopts the topic despite these".to_owned(),
            problems,
        ));
    }
    problems.iter().try_for_each(|problem| say(problem))?;
    if options.dry_run {
        return Ok(say("nothing was changed")?);
    }

    let change = [ConfigChange::Set(WRITABLE.to_owned(), true.to_string())];
    Admin::new(cluster).alter_configs(&ConfigOwner::Topic(TOPIC.into()), &change).await?;

    // Compaction will remove the last traces of the ids that were deleted permanently. Skipping zero ids
    // stores the greatest one in a record of its own, so that none is given twice.
    let mut attempts = 1..ATTEMPTS;
    let greatest = loop {
        match store.skip_ids(0).await {
            Err(Error::NotWritable) if attempts.next().is_some() => {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await
            }
            outcome => {
                break outcome.map_err(|error| Failure::Failed(format!("{error}; repeat the command")))?;
            }
        }
    };

    Ok(say(&format!(
        "adopted; new ids start after {greatest}. Give clients the HTTP port of any broker as schema.registry.url"
    ))?)
}
