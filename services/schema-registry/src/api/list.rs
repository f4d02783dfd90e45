//! The lists that span all subjects. They are selected and printed on threads that may block.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use futures::{StreamExt, stream};
use serde_json::Value;

use super::call::Call;
use super::read::{context_name, is_listed};
use crate::error::Error;
use crate::model::Version;
use crate::rights::Rights;
use crate::state::{Catalog, Selector};
use crate::store::Store;
use crate::subject;

/// The most schemas in one response of `/schemas`, as in Confluent.
const SCHEMAS_MAX: usize = 1000;
/// How many bytes of schemas are printed at a time, unless one schema is larger.
const CHUNK_BYTES: usize = 256 << 10;

pub async fn respond(store: &Store, call: &Call, rights: &Arc<dyn Rights>) -> Result<Body, Error> {
    let call = call.clone();
    let rights = Arc::clone(rights);
    store.compute(store.current().await?, move |view| Ok(list(view.state, &call, &*rights))).await
}

fn list(state: &Catalog, call: &Call, rights: &dyn Rights) -> Body {
    let given = call.query.text("subjectPrefix");
    let qualified = call.subject(given);
    let is_unfiltered = qualified.is_empty() && given.is_empty();
    let prefix = if is_unfiltered { subject::ALL_CONTEXTS } else { qualified.as_str() };

    let versions: Vec<_> = state
        .all()
        .filter(|one| subject::has_prefix(&one.subject, prefix))
        .filter(is_listed(call, rights))
        .collect();
    let latest =
        versions.chunk_by(|one, next| one.subject == next.subject).filter_map(|all| all.last().copied());

    let names: BTreeSet<&str> = match call.path()[..] {
        ["subjects"] => {
            let is_live = |one: &Version| state.select(&one.subject, Selector::Latest, false).is_ok();
            latest
                .filter(|one| !(call.flag("deletedOnly") && is_live(one)))
                .map(|one| &*one.subject)
                .collect()
        }
        ["contexts"] => latest.map(context_name).chain(["."]).collect(),
        _ if call.flag("latestOnly") => return schemas(call.page(latest)),
        _ => return schemas(call.page(versions.iter().copied())),
    };
    call.page(names).collect::<Value>().to_string().into()
}

/// A body that is printed as fast as its client reads it.
fn schemas<'a>(page: impl Iterator<Item = &'a Version>) -> Body {
    let mut page = page.take(SCHEMAS_MAX).cloned().enumerate().peekable();
    let mut chunks = Vec::new();
    while page.peek().is_some() {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some((index, one)) = page.next_if(|_| bytes < CHUNK_BYTES) {
            bytes += one.schema.size();
            chunk.push((index, one));
        }
        chunks.push(chunk);
    }

    let print = |chunk: Vec<(usize, Version)>| {
        let mut text = Vec::new();
        for (index, one) in chunk {
            if index > 0 {
                text.push(b',');
            }
            serde_json::to_writer(&mut text, &one.to_json()).expect("writing to memory does not fail");
        }
        text
    };

    let printed = stream::iter(chunks).then(move |chunk| tokio::task::spawn_blocking(move || print(chunk)));
    let bracket = |byte: u8| stream::iter([Ok(vec![byte])]);
    Body::from_stream(bracket(b'[').chain(printed).chain(bracket(b']')))
}
