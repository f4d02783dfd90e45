//! The pages. Each handler collects a model, and returns it as JSON or renders it.

mod balance;
mod brokers;
mod clients;
mod config_table;
mod configs;
mod ensemble;
mod groups;
mod now;
mod queue;
mod record;
mod record_fetch;
mod record_list;
mod record_stream;
mod records;
mod schemas;
mod topics;
mod users;

use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_client::admin::ConfigOwner;
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, TopicPartition};

use crate::request::{Error, Request, Result, number};

pub fn show<'a>(request: &'a Request, path: &[&str]) -> Result<BoxFuture<'a, Result<Response>>> {
    let broker = |id| number("broker", id).map(BrokerId::new);
    let no_page = || Error::not_found("There is no page at this address.");
    Ok(match *path {
        [] | ["now"] => now::show(request).boxed(),
        ["topics"] => topics::list(request).boxed(),
        ["topics", name] => topics::show(request, name.into()).boxed(),
        ["topics", name, "configs"] => configs::show(request, ConfigOwner::Topic(name.into())).boxed(),
        ["topics", name, "records"] => records::search(request, name.into()).boxed(),
        ["topics", name, "records", partition, offset, ref rest @ ..] => {
            let id = TopicPartition::new(name, PartitionId::new(number("partition", partition)?));
            let offset = Offset::new(number("offset", offset)?);
            match rest {
                [] => record::show(request, id, offset).boxed(),
                ["value"] => record::download(request, id, offset).boxed(),
                _ => return Err(no_page()),
            }
        }
        ["groups"] => groups::list(request).boxed(),
        ["groups", id] => groups::show(request, id.into()).boxed(),
        ["schemas"] => schemas::list(request).boxed(),
        ["schemas", "subject"] => schemas::show(request).boxed(),
        ["brokers"] => brokers::list(request).boxed(),
        ["brokers", id] => brokers::show(request, broker(id)?).boxed(),
        ["brokers", id, "configs"] => configs::show(request, ConfigOwner::Broker(broker(id)?)).boxed(),
        ["cell"] => ensemble::show(request).boxed(),
        ["cell", "tree"] => ensemble::tree(request).boxed(),
        ["clients"] => clients::list(request).boxed(),
        ["users"] => users::list(request).boxed(),
        _ => return Err(no_page()),
    })
}
