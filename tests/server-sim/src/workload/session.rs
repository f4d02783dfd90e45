//! A long-lived client, which finds its brokers as librdkafka does. It keeps its routes and connections,
//! looks a route up only after an error, and turns to another broker only once it has no connection left.
//! So a server that is cut off keeps this client unless it sends it away.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::connection::Connection;
use super::routing::{self, Coordinator};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::world::World;

/// The clients' default of `request.timeout.ms`.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Leader(PartitionId),
    /// The coordinator of the group or of the transactional id that has the client's name.
    Coordinator(Coordinator),
}

#[derive(Clone, Copy)]
pub struct Route {
    pub broker: Host,
    /// Always 0 for a coordinator.
    pub leader_epoch: i32,
    has_failed: bool,
}

pub struct Session<'a> {
    pub name: String,
    world: &'a World,
    routes: BTreeMap<Target, Route>,
    connections: BTreeMap<Host, Connection<'a>>,
}

impl<'a> Session<'a> {
    pub const fn new(world: &'a World, name: String) -> Self {
        Self { name, world, routes: BTreeMap::new(), connections: BTreeMap::new() }
    }

    /// Sends a request until it succeeds, or gets an error that no client retries. `error_of` is given each
    /// response, with the broker that it came from.
    pub async fn call<T: KafkaRequest>(
        &mut self,
        target: Target,
        version: i16,
        request: &T,
        mut error_of: impl FnMut(&T::Response, Host) -> ErrorCode,
    ) -> Result<T::Response, ErrorCode> {
        loop {
            let broker = self.route(target).await.broker;
            if let Some(response) = self.call_once(broker, version, request).await {
                let error = error_of(&response, broker);
                if error.is_none() {
                    return Ok(response);
                }

                self.world.note(format_args!("{}: server-{broker} responds with {error}", self.name));
                if !error.retriable() && error != ErrorCode::CONCURRENT_TRANSACTIONS {
                    return Err(error);
                }
            }
            self.back_off(target).await;
        }
    }

    /// Has no result if the connection has failed.
    pub async fn call_once<T: KafkaRequest>(
        &mut self,
        broker: Host,
        version: i16,
        request: &T,
    ) -> Option<T::Response> {
        let mut connection = self.take_connection(broker);
        let Some(response) = connection.call(version, request).await else {
            self.world.note(format_args!("{}: the connection to server-{broker} has failed", self.name));
            return None;
        };

        self.connections.insert(broker, connection);
        Some(response)
    }

    /// Waits after a failed request, and has its route looked up again.
    pub async fn back_off(&mut self, target: Target) {
        if let Some(route) = self.routes.get_mut(&target) {
            route.has_failed = true;
        }
        self.world.pause(50..250).await;
    }

    pub async fn route(&mut self, target: Target) -> Route {
        loop {
            let known = self.routes.get(&target).copied();
            if let Some(route) = known.filter(|route| !route.has_failed) {
                return route;
            }

            let Some(found) = self.look_up(target).await else {
                self.back_off(target).await;
                continue;
            };

            // Clients ignore metadata with an older epoch than they have seen.
            let newer = known.filter(|route| route.leader_epoch > found.leader_epoch);
            self.routes.insert(target, Route { has_failed: false, ..newer.unwrap_or(found) });

            let routes = &self.routes;
            self.connections.retain(|broker, _| routes.values().any(|route| route.broker == *broker));
        }
    }

    async fn look_up(&mut self, target: Target) -> Option<Route> {
        let world = self.world;
        let connected: Vec<Host> = self.connections.keys().copied().collect();
        let candidates = if connected.is_empty() { world.members() } else { connected };
        let informant = world.pick(&candidates);
        let mut connection = self.take_connection(informant);

        let found = match target {
            Target::Leader(id) => {
                let metadata = routing::request_metadata(world, &mut connection).await?;
                metadata.partition(id).and_then(|partition| Some((partition.leader?, partition.leader_epoch)))
            }
            Target::Coordinator(kind) => {
                let response = routing::request_coordinator(&mut connection, kind, &self.name).await?;
                response.ok().map(|broker| (broker, 0))
            }
        };
        world.note(format_args!("{}: server-{informant} names the server and epoch {found:?}", self.name));

        self.connections.insert(informant, connection);
        found.map(|(broker, leader_epoch)| Route { broker, leader_epoch, has_failed: false })
    }

    fn take_connection(&mut self, broker: Host) -> Connection<'a> {
        let world = self.world;
        let mut connection =
            self.connections.remove(&broker).unwrap_or_else(|| Connection::open(world, broker));
        connection.timeout = REQUEST_TIMEOUT;
        connection
    }
}
