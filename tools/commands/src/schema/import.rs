//! `loggos schema import`: copies another schema registry through its API, in the mode IMPORT.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use clap::Args;
use loggos_client::Security;
use loggos_runtime::terminal;
use loggos_schema_registry::{CONFIG_KEYS, Mode, NewSchema, Remote, RemoteError, Url, path_segment, subject};
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::call;
use crate::Failure;
use crate::http::{Endpoint, Server};

const LEVEL: &str = "compatibilityLevel";

/// What to import.
#[derive(Args)]
#[command(after_help = "It can be repeated. Stop registrations in the source before the last run.")]
pub struct Options {
    /// The other schema registry; the URL may have USER:PASSWORD@
    #[arg(env = "LOGGOS_SCHEMA_REGISTRY", hide_env_values = true)]
    url: Url,

    /// Import although this cluster has subjects; an id that names another schema here is still rejected
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    server: Server,
}

/// All that the source has.
#[derive(Default)]
struct Source {
    versions: BTreeMap<(String, i32), NewSchema>,
    /// By the path that sets them.
    configs: BTreeMap<String, Value>,
    /// The effective compatibility level of each subject.
    levels: BTreeMap<String, Value>,
    /// By context, with the permanently deleted ones if the source tells.
    greatest_ids: BTreeMap<String, i32>,
}

impl Source {
    async fn read(remote: &Remote) -> Result<Self, RemoteError> {
        let mut source = Self::default();
        source.configs.insert("/config".to_owned(), remote.get("/config").await?);
        let mut subjects: BTreeSet<String> = remote.get("/subjects?deleted=true").await?;
        let in_contexts =
            format!("/subjects?deleted=true&subjectPrefix={}", path_segment(subject::ALL_CONTEXTS));
        subjects.extend(or_absent::<Vec<String>>(remote.get(&in_contexts).await)?.unwrap_or_default());

        for subject in subjects {
            let name = path_segment(&subject);
            let live: Option<BTreeSet<i32>> =
                or_absent(remote.get(&format!("/subjects/{name}/versions")).await)?;
            for number in remote.get::<Vec<i32>>(&format!("/subjects/{name}/versions?deleted=true")).await? {
                let found: NewSchema =
                    remote.get(&format!("/subjects/{name}/versions/{number}?deleted=true")).await?;
                let greatest = source.greatest_ids.entry(subject::context(&subject).to_owned()).or_default();
                *greatest = found.id.unwrap_or(0).max(*greatest);
                let deleted = Some(live.as_ref().is_none_or(|live| !live.contains(&number)));
                source
                    .versions
                    .insert((subject.clone(), number), NewSchema { version: Some(number), deleted, ..found });
            }

            let path = format!("/config/{name}");
            let config = or_absent::<Value>(remote.get(&path).await)?;
            if let Some(config) = config {
                source.configs.insert(path, config);
            }
            let level = or_absent::<Value>(remote.get(&effective_config_path(&subject)).await)?;
            if let Some(config) = level
                && let Some(level) = config.get(LEVEL)
            {
                source.levels.insert(subject, level.clone());
            }
        }

        source.read_context_configs(remote).await?;

        for (context, id) in &mut source.greatest_ids {
            let scope = if context.is_empty() {
                String::new()
            } else {
                format!("&subject={}", path_segment(context))
            };
            let found =
                or_absent::<Value>(remote.get(&format!("/schemas/ids/{id}?fetchMaxId=true{scope}")).await)?;
            *id = found.and_then(|found| found["maxId"].as_i64()?.try_into().ok()).unwrap_or(0).max(*id);
        }
        Ok(source)
    }

    /// Adds the configs of the subjects' contexts. A registry may respond with an inherited config, which is
    /// left out so that the context goes on inheriting.
    async fn read_context_configs(&mut self, remote: &Remote) -> Result<(), RemoteError> {
        let mut inherited = self.configs["/config"].clone();
        let contexts = self.greatest_ids.keys().map(String::as_str).filter(|context| !context.is_empty());
        for context in [subject::GLOBAL_CONTEXT].into_iter().chain(contexts) {
            let path = format!("/config/{}", path_segment(context));
            let config: Value = match remote.get(&path).await {
                // Not every registry has contexts. The comparison of levels shows if one was missed.
                Err(RemoteError::Rejected { .. }) => continue,
                response => response?,
            };

            if CONFIG_KEYS.iter().any(|key| config.get(key) != inherited.get(key)) {
                self.configs.insert(path, config.clone());
            }
            if context == subject::GLOBAL_CONTEXT {
                inherited = config;
            }
        }
        Ok(())
    }

    /// The versions, each after those that it refers to.
    fn in_order(&self) -> Vec<(&(String, i32), &NewSchema)> {
        let mut ordered = Vec::new();
        let mut waiting = self.versions.iter().collect::<BTreeMap<_, _>>();
        while !waiting.is_empty() {
            let is_ready = |(name, _): &(String, i32), schema: &NewSchema| {
                let target = |one: &str| subject::qualify(subject::context(name), one);
                !schema
                    .references
                    .iter()
                    .any(|one| waiting.contains_key(&(target(&one.subject), one.version)))
            };
            let mut ready: Vec<_> = waiting.iter().map(|(key, schema)| (*key, *schema)).collect();
            // Versions in a cycle are all rejected, in any order.
            if ready.iter().any(|(key, schema)| is_ready(key, schema)) {
                ready.retain(|(key, schema)| is_ready(key, schema));
            }

            for (key, _) in &ready {
                waiting.remove(*key);
            }
            ordered.extend(ready);
        }
        ordered
    }
}

fn effective_config_path(subject: &str) -> String {
    format!("/config/{}?defaultToGlobal=true", path_segment(subject))
}

/// Names the subjects whose effective compatibility level differs from that in the source.
async fn differing_levels(server: &Endpoint, source: &Source) -> Result<Vec<String>, Failure> {
    let mut problems = Vec::new();
    for (subject, theirs) in &source.levels {
        let config: Value = call(server, "GET", &effective_config_path(subject), None).await?;
        let ours = &config[LEVEL];
        if ours != theirs {
            problems.push(format!(
                "the compatibility level of {subject}: it is {theirs} in the source, and {ours} here"
            ));
        }
    }
    Ok(problems)
}

/// `None` for a 404.
fn or_absent<T>(response: Result<T, RemoteError>) -> Result<Option<T>, RemoteError> {
    match response {
        Err(RemoteError::Rejected { code: 404 | 40400..=40499, .. }) => Ok(None),
        other => other.map(Some),
    }
}

pub async fn run(Options { url, force, server }: &Options) -> Result<(), Failure> {
    let server = &server.for_change().await?;

    let source = Source::read(&Remote::new(url.clone(), Security::plaintext())).await;
    let source = source.map_err(|error| Failure::Failed(format!("the source: {error}")))?;

    // What an earlier run has copied needs no --force.
    let here: Vec<String> = call(server, "GET", "/subjects", None).await?;
    let theirs: BTreeSet<&String> = source.versions.keys().map(|(subject, _)| subject).collect();
    if !force && let Some(own) = here.iter().find(|own| !theirs.contains(own)) {
        return Err(Failure::Failed(format!(
            "this cluster has subjects of its own, such as {own}; add --force"
        )));
    }

    let before: Value = call(server, "GET", "/mode", None).await?;
    // The ids of versions that fail to be copied must not go to other schemas.
    let mode = json!({ "mode": Mode::Import, "maxIds": source.greatest_ids });
    call::<Value>(server, "PUT", "/mode?force=true", Some(mode)).await?;

    let mut problems = copy(server, &source).await;
    // An interrupted run has left IMPORT behind.
    let was_interrupted = matches!(Mode::deserialize(&before["mode"]), Ok(Mode::Import));
    let after = if was_interrupted { json!({ "mode": Mode::ReadWrite }) } else { before };
    call::<Value>(server, "PUT", "/mode", Some(after)).await?;

    problems.extend(differing_levels(server, &source).await?);
    if !problems.is_empty() {
        return Err(Failure::Listed("all was imported but these".to_owned(), problems));
    }

    let versions = source.versions.len();
    let subjects = theirs.len();
    Ok(writeln!(terminal::stdout(), "imported {versions} versions in {subjects} subjects, with their ids")?)
}

/// Registers the versions, repeats the soft deletions and sets the configs. Returns what has failed.
async fn copy(server: &Endpoint, source: &Source) -> Vec<String> {
    let mut problems = Vec::new();
    let mut deletions = Vec::new();
    let mut send = async |what: &str, method: &str, path: &str, body: Option<Value>| {
        let outcome = call::<Value>(server, method, path, body).await;
        if let Err(Failure::Failed(why) | Failure::Usage(why)) = &outcome {
            problems.push(format!("{what}: {why}"));
        }
        outcome.is_ok()
    };

    for ((subject, number), schema) in source.in_order() {
        let what = format!("{subject} version {number}");
        let path = format!("/subjects/{}/versions", path_segment(subject));
        let is_registered = send(&what, "POST", &path, Some(json!(schema))).await;
        if is_registered && schema.deleted == Some(true) {
            deletions.push((what, format!("{path}/{number}")));
        }
    }

    // These deletions are soft, and only of versions that the source has deleted too. In reverse order, each
    // version goes before those that it refers to.
    for (what, path) in deletions.iter().rev() {
        send(what, "DELETE", path, None).await;
    }

    for (path, config) in &source.configs {
        // A setting that is refused must not take the compatibility level with it.
        let is_accepted = send(path, "PUT", path, Some(config.clone())).await;
        if !is_accepted {
            let supported = CONFIG_KEYS.iter().filter_map(|key| Some((*key, config.get(key)?.clone())));
            send(path, "PUT", path, Some(supported.collect())).await;
        }
    }
    problems
}
