//! The manifest in `_schema`, in which the runs of one dataset agree on its columns.

use std::time::Duration;

use loggos_runtime::telemetry;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::column_tree::{self, AddedColumn, Tree};
use crate::error::LoadError;
use crate::layout::TextColumns;
use crate::manifest::Subject;
use crate::store::Root;

const SCHEMA_DIR: &str = "_schema";
/// How long a run waits for another one that writes there, and how often it polls.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(60);
const SCHEMA_POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    text: TextColumns,
    /// The typed columns, with `--decode`.
    #[serde(skip_serializing_if = "Option::is_none")]
    columns: Option<Tree>,
}

/// Stores `proposed`, unless another run has stored its choice first. Returns what is stored.
pub async fn agree(root: &Root, topic: &str, proposed: TextColumns) -> Result<TextColumns, LoadError> {
    Ok(update(root, topic, proposed, |_| false).await?.text)
}

/// The latest tree.
pub async fn tree(root: &Root, topic: &str) -> Result<Tree, LoadError> {
    let dir = format!("{topic}/{SCHEMA_DIR}");
    let stored = root.peek(&dir).await?.map(|bytes| parse(&dir, &bytes)).transpose()?;
    Ok(stored.and_then(|stored| stored.columns).unwrap_or_default())
}

/// The latest tree, after adding the columns that `needed` lacks there, if it has room for them.
pub async fn grow(root: &Root, subject: &Subject, needed: &column_tree::Root) -> Result<Tree, LoadError> {
    let mut added = Vec::new();
    let change = |stored: &mut Stored| {
        let tree = stored.columns.get_or_insert_default();
        // An earlier attempt may have lost its compare-and-set.
        added = Vec::new();
        let Some(grown) = tree.grown(needed).filter(|grown| grown.parts != tree.parts) else { return false };

        // A part's first column comes before the first file, as a rule.
        if !tree.parts[needed.part].is_empty() {
            added = grown.added();
        }
        *tree = grown;
        true
    };
    let stored = update(root, &subject.topic, subject.layout.text.unwrap_or_default(), change).await?;

    if !added.is_empty() {
        report(&added);
    }
    Ok(stored.columns.unwrap_or_default())
}

fn report(added: &[AddedColumn]) {
    telemetry::complain(&format!(
        "new columns: {}; readers drop them unless DuckDB gets union_by_name=true, or pyarrow the newest schema",
        Vec::from_iter(added.iter().map(|column| column.name.as_str())).join(", ")
    ));

    for AddedColumn { name, predecessor } in added {
        if let Some(predecessor) = predecessor {
            telemetry::complain(&format!(
                "{name} succeeds {predecessor}: a query of {predecessor} alone misses the data of the new column"
            ));
        }
    }
}

fn parse(dir: &str, bytes: &[u8]) -> Result<Stored, LoadError> {
    serde_json::from_slice(bytes)
        .map_err(|source| LoadError::SchemaUnreadable { dir: dir.to_owned(), source })
}

/// Compare-and-set. `change` returns whether it has changed something.
async fn update(
    root: &Root,
    topic: &str,
    text: TextColumns,
    mut change: impl FnMut(&mut Stored) -> bool,
) -> Result<Stored, LoadError> {
    let dir = format!("{topic}/{SCHEMA_DIR}");
    let deadline = Instant::now() + SCHEMA_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(mut store) = root.claim(&dir)? {
            let found = store.manifest().await?.map(|bytes| parse(&dir, &bytes)).transpose()?;
            let is_new = found.is_none();
            let mut stored = found.unwrap_or(Stored { text, columns: None });
            let is_changed = change(&mut stored) || is_new;
            if !is_changed || store.swap(&serde_json::to_vec(&stored).expect("it is JSON")).await? {
                return Ok(stored);
            }
        }
        sleep(SCHEMA_POLL_INTERVAL).await;
    }
    Err(LoadError::SchemaLocked { dir })
}
