//! Where an adopted subject's compatibility level may differ from the one that Confluent's registry gave it.

use std::collections::BTreeSet;

use crate::model::Level;
use crate::state::Catalog;
use crate::subject;

/// A note for each context whose subjects take their level from `/config`. In Confluent's registry that level
/// ends at the default context, and they have the server's default, which `_schemas` doesn't hold.
pub(crate) fn notes(state: &Catalog) -> Vec<String> {
    let own_level = |scope: &str| state.configs.get(scope).and_then(|config| config.compatibility_level);
    let Some(level) = own_level("") else { return Vec::new() };
    if level == Level::default() || own_level(subject::GLOBAL_CONTEXT).is_some() {
        return Vec::new();
    }

    let mut contexts = BTreeSet::new();
    for version in state.all() {
        let context = subject::context(&version.subject);
        if own_level(&version.subject).is_none() && own_level(context).is_none() {
            contexts.insert(context);
        }
    }

    let level = serde_json::json!(level);
    let note = |context| {
        format!(
            "subjects of the context {context} take the level {level} from /config, which Confluent's \
             registry doesn't apply there; PUT /config/{context} sets another"
        )
    };
    contexts.into_iter().map(note).collect()
}
