//! Logs and audits failed logins, and delays their responses to slow down password guessing.
//!
//! ZooKeeper's `addauth` accepts any digest, so only the next request shows whether a password was right. So
//! the connection's later requests are delayed too, or a client could learn the result without waiting.

use std::time::{Duration, Instant};

use super::client::OutstandingRequest;
use super::login::FailedLogin;
use super::{TreeReplica, ZkClientConnections};
use crate::client_log::ClientProblem;
use crate::watches::ConnectionId;
use crate::wire::request::IncomingZkRequest;

/// The delay of the response to the first failed login from an IP address: the default of Kafka's
/// `connection.failed.authentication.delay.ms`.
const FIRST_DELAY: Duration = Duration::from_millis(100);

/// A failed login whose response is delayed.
pub(super) struct DelayedLoginResponse {
    until: Instant,
    response: OutstandingRequest,
    /// Requests that arrived during the delay. Bounded by the connection's limit on outstanding requests.
    pub later: Vec<IncomingZkRequest>,
}

impl ZkClientConnections {
    /// Logs and audits a connection's failed login, if there is one, and returns the time until which the
    /// response must be delayed.
    pub(super) fn report_failed_login(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
    ) -> Option<Instant> {
        let client = self.connections.get_mut(&connection)?;
        let FailedLogin { mechanism, user } = client.login.failure.take()?;
        self.log.report(
            client.peer,
            &ClientProblem::LoginFailed { mechanism, user: user.clone().unwrap_or_default() },
        );
        replica.trust.report_failed_login(client.peer, mechanism, user);

        let now = Instant::now();
        Some(now + self.backoff.failed(client.peer.ip(), FIRST_DELAY, now))
    }

    /// Responds to a step of a login, after a delay if it has failed.
    pub(super) fn respond_to_login(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        response: OutstandingRequest,
    ) {
        match self.report_failed_login(replica, connection) {
            Some(until) => {
                self.delayed.insert(connection, DelayedLoginResponse { until, response, later: Vec::new() });
            }
            None => self.respond_in_turn(replica, connection, response),
        }
    }

    /// Sends the delayed responses to failed logins that are now due, and handles the requests that those
    /// clients have sent meanwhile.
    pub(super) fn resume_delayed(&mut self, replica: &TreeReplica) {
        let now = Instant::now();
        let due: Vec<_> = self.delayed.extract_if(.., |_, delayed| delayed.until <= now).collect();
        for (connection, DelayedLoginResponse { response, later, .. }) in due {
            self.respond_in_turn(replica, connection, response);
            for arrival in later {
                self.on_request(replica, connection, arrival);
            }
        }
    }
}
