//! Runs a client's `reconfig` in order with the client's other requests.
//!
//! As in ZooKeeper, earlier requests complete first and later requests wait, except for pings. If the outcome
//! is unknown, because a leader or a link was lost, the client is disconnected: ZooKeeper clients treat
//! connection loss as an unknown outcome.

use loggos_protocol::ids::Zxid;
use loggos_protocol::zookeeper::{ErrorCode, Reply};

use super::client::{
    ConnectionStage, OutstandingRequest, OutstandingRequestState, ReplyContext, RequestResult,
};
use super::{ClientWork, TreeReplica, ZkClientConnections};
use crate::driver::replica::RECONFIG_DEADLINE;
use crate::peer::handshake::{PeerResponse, ReconfigRequest};
use crate::watches::ConnectionId;
use crate::wire::request::IncomingZkRequest;

/// A `reconfig` in progress.
pub(super) struct PendingReconfig {
    call: ReplyContext,
    request: ReconfigRequest,
    state: ReconfigStage,
    /// The client's later requests, which wait until the `reconfig` has completed.
    held: Vec<IncomingZkRequest>,
}

enum ReconfigStage {
    /// Not yet sent: the client's earlier requests are in progress, or no leader is known.
    Waiting,
    Submitted,
    /// The leader has made the change, which has this config version. The reply to the client waits until
    /// this server has applied that version too.
    Chosen(Zxid),
}

impl ZkClientConnections {
    /// Handles the leader's response; `None` if it was lost.
    pub fn on_reconfig_response(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        response: Option<PeerResponse>,
    ) {
        let Some(reconfig) = self.reconfigs.get_mut(&connection) else { return };
        match response {
            Some(PeerResponse::Configured(version)) => {
                reconfig.state = ReconfigStage::Chosen(Zxid::new(version));
                self.finish_reconfigs(replica);
            }
            Some(PeerResponse::Failed(code)) => self.finish(replica, connection, Err(ErrorCode::new(code))),
            // The server that was asked no longer leads, and has changed nothing. The next tick sends the
            // `reconfig` to the new leader.
            Some(PeerResponse::Redirect(_)) => reconfig.state = ReconfigStage::Waiting,
            _ => self.disconnect(connection),
        }
    }

    /// Responds to each client whose `reconfig` the leader has made, once this server has applied the new
    /// membership.
    pub fn finish_reconfigs(&mut self, replica: &TreeReplica) {
        let version = replica.config_version();
        let applied =
            |reconfig: &PendingReconfig| matches!(reconfig.state, ReconfigStage::Chosen(at) if at <= version);
        let ready: Vec<_> =
            self.reconfigs.iter().filter(|(_, reconfig)| applied(reconfig)).map(|(id, _)| *id).collect();
        for connection in ready {
            let (data, stat) = replica.tree.config_node();
            self.finish(replica, connection, Ok(Reply::Data(data, stat)));
        }
    }

    pub(super) fn start_reconfig(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        call: ReplyContext,
        request: ReconfigRequest,
    ) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        client.stage = ConnectionStage::Reconfiguring;
        self.reconfigs.insert(
            connection,
            PendingReconfig { call, request, state: ReconfigStage::Waiting, held: Vec::new() },
        );
        self.submit_reconfig(replica, connection);
    }

    /// Queues a request that arrived while the same client's `reconfig` is in progress. The request is
    /// handled once the `reconfig` has completed.
    pub(super) fn hold(&mut self, connection: ConnectionId, arrival: IncomingZkRequest) {
        if let Some(reconfig) = self.reconfigs.get_mut(&connection) {
            reconfig.held.push(arrival);
        }
    }

    /// Sends a waiting `reconfig` to the leader, once the client's earlier requests have completed.
    pub(super) fn submit_reconfig(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        if let Some(reconfig) = self.reconfigs.get_mut(&connection)
            && matches!(reconfig.state, ReconfigStage::Waiting)
            && self.connections.get(&connection).is_some_and(|client| client.pending.is_empty())
            && let Some(leader) = replica.leader()
        {
            reconfig.state = ReconfigStage::Submitted;
            let leader = leader.peer.clone();
            let request = Box::new(reconfig.request.clone());
            self.outputs.push_back(ClientWork::Reconfig { connection, leader, request });
        }
    }

    pub(super) fn tick_reconfigs(&mut self, replica: &TreeReplica) {
        let all: Vec<_> = self.reconfigs.iter().map(|(id, reconfig)| (*id, reconfig.call.at)).collect();
        for (connection, since) in all {
            if since.elapsed() > RECONFIG_DEADLINE {
                self.disconnect(connection);
            } else {
                self.submit_reconfig(replica, connection);
            }
        }
    }

    fn finish(&mut self, replica: &TreeReplica, connection: ConnectionId, outcome: RequestResult) {
        let Some(PendingReconfig { call, held, .. }) = self.reconfigs.remove(&connection) else { return };
        let Some(client) = self.connections.get_mut(&connection) else { return };
        client.stage = ConnectionStage::Open;
        let state = OutstandingRequestState::Applied(outcome);
        self.respond(
            replica,
            connection,
            OutstandingRequest { call, state, last: self.stopped, _permit: None },
        );

        if self.stopped {
            self.release(connection);
            return;
        }
        for arrival in held {
            self.on_request(replica, connection, arrival);
        }
    }
}
