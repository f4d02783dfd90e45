//! The handlers that read records, as a long poll or as server-sent events, and that commit a cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::try_join;
use loggos_client::{Admin, ErrorCode, GroupId, Offset, OffsetSpec, PartitionId, TopicPartition};
use loggos_runtime::options;
use loggos_schema_registry::Resolver;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::call::Call;
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::page::{Page, Style};
use crate::reader::Reader;
use crate::waiting_fetcher::consumer;
use crate::{body, formats, topics};

const EVENTS: &str = "text/event-stream";
const JSON: &str = "application/json";
const V2_JSON: &str = "application/vnd.kafka.json.v2+json";
const V2_BINARY: &str = "application/vnd.kafka.binary.v2+json";
/// Makes a browser reconnect after a second. A blank line after it would erase the browser's last id.
const RETRY: &str = "retry: 1000\n";

const TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
const PAGE_BYTES: usize = 1 << 20;
const PAGE_BYTES_MAX: usize = 8 << 20;
/// An idle stream repeats its cursor, so that proxies keep the connection.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// A client that takes no event for so long loses its place among the readers.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub fn wants_events(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::ACCEPT)
        .iter()
        .any(|types| types.to_str().is_ok_and(|types| types.contains(EVENTS)))
}

/// Replaces a 503 to a request for events, after which an `EventSource` would never try again.
pub fn reconnect_later(response: Response) -> Response {
    if response.status() != StatusCode::SERVICE_UNAVAILABLE {
        return response;
    }
    let headers =
        [(header::CONTENT_TYPE, EVENTS), (header::CACHE_CONTROL, "no-store"), (header::CONNECTION, "close")];
    (headers, format!(": not available now\n{RETRY}")).into_response()
}

/// `GET /topics/T/partitions/P/records`
pub async fn of_partition(call: Call) -> Result<Response> {
    call.query.accept_only(&["offset", "timeout", "max_bytes", "decode"])?;
    let start = call
        .query
        .one("offset", options::position)?
        .ok_or_else(|| Error::parameter("offset", "it is missing"))?;
    let (style, media_type) = match call.header("accept") {
        types if types.contains(V2_JSON) => (Style::Json, V2_JSON),
        types if types.contains(V2_BINARY) => (Style::Binary, V2_BINARY),
        _ => (lines(&call)?, JSON),
    };
    let (timeout, max_bytes) = limits(&call)?;

    let cursor = start_at(&call, call.partition()?.into_iter().collect(), start, None).await?;
    let mut reader = Reader::new(call, cursor, style, max_bytes)?;
    let page = reader.next(timeout).await?;
    reader.end_poll();
    Ok(([(header::CONTENT_TYPE, media_type)], page.between("[", "]\n")).into_response())
}

/// `GET /topics/T/records`
pub async fn of_topic(call: Call) -> Result<Response> {
    call.query.accept_only(&["since", "after", "group", "partition", "timeout", "max_bytes", "decode"])?;
    let streams = wants_events(&call.headers);
    let style = lines(&call)?;
    let (timeout, max_bytes) = limits(&call)?;

    let cursor = first_cursor(&call, streams).await?;
    let mut reader = Reader::new(call, cursor, style, max_bytes)?;
    // A stream's first page comes before its status too, so that a lost position ends the reconnecting.
    let page = reader.next(if streams { Duration::ZERO } else { timeout }).await?;
    if streams {
        return Ok(stream(reader, page));
    }

    let text = page.between(r#"{"records":["#, &format!("],\"cursor\":\"{}\"}}\n", reader.cursor));
    reader.end_poll();
    Ok(([(header::CONTENT_TYPE, JSON)], text).into_response())
}

fn lines(call: &Call) -> Result<Style> {
    let decodes = call.query.one("decode", str::parse::<bool>)?.unwrap_or(false);
    let resolver = decodes.then(|| Resolver::of_store(call.proxy.schemas.clone(), Arc::clone(&call.rights)));
    Ok(Style::Lines(resolver))
}

fn limits(call: &Call) -> Result<(Duration, usize)> {
    let timeout = call.query.one("timeout", str::parse::<u64>)?.map_or(TIMEOUT, Duration::from_millis);
    let max_bytes = call.query.one("max_bytes", str::parse::<usize>)?.unwrap_or(PAGE_BYTES);
    Ok((timeout.min(TIMEOUT_MAX), max_bytes.clamp(1, PAGE_BYTES_MAX)))
}

/// A browser that reconnects sends its first URL again, so `Last-Event-ID` wins over all parameters.
async fn first_cursor(call: &Call, streams: bool) -> Result<Cursor> {
    let named = call.query.all("partition").flat_map(|list| list.split(',')).map(options::partition);
    let named = named.collect::<std::result::Result<BTreeSet<_>, _>>();
    let named = named.map_err(|why| Error::parameter("partition", why))?;
    let since = call.query.one("since", options::position)?;
    let group = call.query.one("group", str::parse::<String>)?;

    let resumed = match call.header("last-event-id") {
        "" => call.query.one("after", str::parse::<Cursor>)?,
        id => Some(id.parse::<Cursor>().map_err(|why| Error::parameter("Last-Event-ID", why))?),
    };
    let Some(cursor) = resumed else {
        let default = if streams && group.is_none() { OffsetSpec::Latest } else { OffsetSpec::Earliest };
        return start_at(call, named, since.unwrap_or(default), group.map(GroupId::new)).await;
    };

    if cursor.topic != call.topic()? {
        return Err(Error::parameter("the cursor", format!("it belongs to topic '{}'", cursor.topic)));
    }
    if !named.is_empty() && !cursor.offsets.keys().eq(&named) {
        return Err(Error::parameter("partition", "the cursor has other partitions"));
    }

    topics::fresh(&call.cluster, &cursor.topic).await?;
    Ok(cursor)
}

/// A cursor for some partitions, or for all if none is named: at the group's offsets, or else at `start`.
async fn start_at(
    call: &Call,
    named: BTreeSet<PartitionId>,
    start: OffsetSpec,
    group: Option<GroupId>,
) -> Result<Cursor> {
    let name = call.topic()?;
    let is_whole_topic = named.is_empty();
    let topic = topics::fresh(&call.cluster, &name).await?;
    let partitions = if is_whole_topic { topic.partitions.keys().copied().collect() } else { named };
    let committed = match group {
        Some(group) => offsets_unless_paused(call, &group).await?,
        None => BTreeMap::new(),
    };

    let mut offsets = BTreeMap::new();
    let mut uncommitted = Vec::new();
    for partition in partitions {
        let at = TopicPartition { topic: name.clone(), partition };
        if let Some(offset) = committed.get(&at).filter(|offset| **offset >= Offset::ZERO) {
            offsets.insert(partition, *offset);
        } else {
            uncommitted.push(at);
        }
    }

    let timeout = call.cluster.config().request_timeout;
    for (at, offset) in consumer(&call.cluster, 0).offsets_of(uncommitted, start, timeout).await {
        offsets.insert(at.partition, offset?);
    }
    Ok(Cursor { topic: name, id: topic.id, offsets, is_whole_topic })
}

/// A reader that started during a pause could not commit, and would get the same records again and again.
async fn offsets_unless_paused(call: &Call, group: &GroupId) -> Result<BTreeMap<TopicPartition, Offset>> {
    let admin = Admin::new(call.cluster.clone());
    let (offsets, pause) = try_join(admin.group_offsets(group), admin.group_pause(group)).await?;
    if pause.until.is_some() {
        return Err(Error::Unavailable("the group is paused".to_owned()));
    }
    Ok(offsets)
}

/// The reader has a task of its own, since the port's single thread polls the body.
fn stream(mut reader: Reader, first: Page) -> Response {
    let proxy = Arc::clone(&reader.call.proxy);
    let user = reader.call.user.clone();
    let topic = reader.cursor.topic.clone();

    let (sender, mut events) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut next = event(RETRY, first, &reader.cursor);
        while sender.send_timeout(next, STALL_TIMEOUT).await.is_ok() {
            let outcome = tokio::select! {
                outcome = reader.next(HEARTBEAT) => outcome,
                () = sender.closed() => return,
            };
            match outcome {
                Ok(page) => next = event("", page, &reader.cursor),
                Err(error) => {
                    let failure = Bytes::from(format!("{FAILURE}data: {}\n\n", error.json()));
                    let _ = sender.send_timeout(failure, STALL_TIMEOUT).await;
                    return;
                }
            }
        }
    });

    let body = futures::stream::poll_fn(move |context| {
        events.poll_recv(context).map(|event| {
            // Brokers decide each fetch; this decides about records that have waited for a slow client.
            let may_see = |event: &Bytes| {
                event.starts_with(FAILURE.as_bytes()) || proxy.server.backend().may_read(&user, &topic)
            };
            event.filter(may_see).map(Ok::<_, Infallible>)
        })
    });

    // The second header stops nginx from holding events back.
    ([("content-type", EVENTS), ("x-accel-buffering", "no")], Body::from_stream(body)).into_response()
}

/// The start of a stream's last event. Browsers use the name `error` for a lost connection.
const FAILURE: &str = "event: failure\n";

/// An event without records still sets the id, so that a reconnect before the first record loses none.
fn event(before: &str, page: Page, cursor: &Cursor) -> Bytes {
    match page.records {
        0 => format!("{before}id: {cursor}\n\n").into(),
        _ => page.between(&format!("{before}id: {cursor}\ndata: ["), "]\n\n"),
    }
}

#[derive(Deserialize)]
struct Commit {
    cursor: String,
}

/// `POST /groups/G/offsets`
///
/// A client can make up any cursor. That gives it no rights, because `call.cluster` acts as the caller, and
/// the coordinator checks its ACLs. The topic id keeps an old cursor from skipping a recreated topic's
/// records.
pub async fn commit(call: Call, body: Body) -> Result<StatusCode> {
    call.query.accept_only(&[])?;
    let Commit { cursor } = formats::parse(&body::read(&call, body).await?)?;
    let cursor = cursor.parse::<Cursor>().map_err(|why| Error::parameter("cursor", why))?;

    let topic = topics::fresh(&call.cluster, &cursor.topic).await?;
    if topic.id != cursor.id {
        return Err(Error::Recreated(cursor.topic));
    }
    if let Some(unknown) = cursor.offsets.keys().find(|id| !topic.partitions.contains_key(id)) {
        return Err(topics::unknown_partition(&cursor.topic, *unknown));
    }

    let at = |partition: &PartitionId| TopicPartition { topic: cursor.topic.clone(), partition: *partition };
    let offsets = cursor.offsets.iter().map(|(partition, offset)| (at(partition), *offset)).collect();
    let group = GroupId::new(call.segment("group").unwrap_or_default());
    let admin = Admin::new(call.cluster.clone());
    match admin.set_group_offsets(&group, &offsets).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) if error.code() == Some(ErrorCode::UNKNOWN_MEMBER_ID) => {
            let is_paused = admin.group_pause(&group).await.is_ok_and(|pause| pause.until.is_some());
            Err(if is_paused { Error::GroupIsPaused } else { Error::GroupHasMembers })
        }
        Err(error) => Err(error.into()),
    }
}
