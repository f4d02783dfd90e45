//! One test (probe) of the network link to another broker: an ApiVersions request with a large padding field,
//! which the peer sends back. The padding exposes links that drop large packets, as with a wrong MTU.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::select_ok;
use loggos_client::ClientError;
use loggos_client::connection::Connection;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::messages::ApiVersionsRequest;
use loggos_protocol::kafka::{PrivateTag, StrBytes};
use tokio::time::Instant;

use crate::dialer::Dialer;

/// The tag of Loggos's own field in ApiVersions that carries a probe's padding.
pub const PADDING_TAG: i32 = PrivateTag::Padding as i32;
/// The size of a probe's padding. It exceeds a jumbo frame, so that the request and the response each need a
/// packet of the full MTU.
pub const PADDING_BYTES: usize = 9216;

/// A probe fails after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between a probe's attempts. Each further attempt uses a new connection, so that a few lost
/// packets, or one connection that a firewall has forgotten, don't mark the link as bad.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 3;
/// The timeout given to a probe's connects and calls. It is deliberately too long to fire: `PROBE_TIMEOUT`
/// ends a probe, and doesn't count time in which this broker itself was stalled.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// [`run_for`] sleeps in steps of `TICK`. A step that overruns, because this process was stalled, counts as
/// at most `TICK_MAX`.
const TICK: Duration = Duration::from_millis(100);
const TICK_MAX: Duration = Duration::from_millis(250);
/// The first version of ApiVersions with tagged fields.
const VERSION: i16 = 3;

/// The connections to one peer that stay open between probes. A peer that is flooded with new clients still
/// responds on these connections, however long a new connection would wait.
#[derive(Default)]
pub(super) struct ProbeConnections {
    for_probes: Option<Connection>,
    /// A connection that carries only small requests, and so still works when large packets are lost.
    spare: Option<Connection>,
}

/// Whether a probe of a link has passed, and if not, whether small requests still get through.
pub(super) enum LinkProbeResult {
    Passed,
    Failed { passes_small_requests: bool },
}

/// Tests the network link to `peer`. With `must_connect`, the test opens a new connection instead of reusing
/// one from `connections`, and so also fails if only connecting is broken.
pub(super) async fn probe(
    dialer: &Dialer,
    peer: BrokerId,
    connections: &mut ProbeConnections,
    must_connect: bool,
) -> LinkProbeResult {
    // Reuse the last probe's connection if it is still open. But if `spare`, the connection for small
    // requests, is missing or was closed as idle, let the last probe's connection replace it. This probe then
    // opens a new connection.
    let mut open = connections.for_probes.take().filter(|connection| !connection.is_broken());
    if connections.spare.as_ref().is_none_or(Connection::is_broken) {
        connections.spare = open.take();
    }
    if must_connect {
        open = None;
    }

    let mut attempts = Vec::new();
    for number in 0..ATTEMPTS {
        let open = open.take();
        let attempt = async move {
            run_for(ATTEMPT_PAUSE * number).await;
            echo(dialer, peer, open).await
        };
        attempts.push(attempt.boxed());
    }

    let passing = select_ok(attempts).map(|result| match result {
        Ok((connection, _others)) => Some(connection),
        Err(error) => {
            tracing::debug!(%peer, %error, "a probe of a link failed");
            None
        }
    });
    let failing =
        futures::future::join(responds_meanwhile(connections.spare.as_ref()), run_for(PROBE_TIMEOUT));
    let result = tokio::select! {
        biased;
        Some(connection) = passing => Ok(connection),
        (passes_small_requests, ()) = failing => Err(passes_small_requests),
    };

    match result {
        Ok(connection) => {
            connections.for_probes = Some(connection);
            LinkProbeResult::Passed
        }
        Err(passes_small_requests) => LinkProbeResult::Failed { passes_small_requests },
    }
}

/// Sends the padding to the peer, which echoes it. Returns the connection that was used.
async fn echo(dialer: &Dialer, peer: BrokerId, open: Option<Connection>) -> Result<Connection, ClientError> {
    static PADDING: [u8; PADDING_BYTES] = [0; PADDING_BYTES];

    let connection = match open {
        Some(connection) => connection,
        None => dialer.connect(peer, Instant::now() + CONNECTION_TIMEOUT).await?,
    };
    let request = small_request().with_unknown_tagged_field(PADDING_TAG, Bytes::from_static(&PADDING));
    connection.call_at(&request, VERSION, CONNECTION_TIMEOUT).await?;
    Ok(connection)
}

/// Whether the peer answers a small request on the `spare` connection while a large probe request is still
/// unanswered, which suggests that only large packets are lost. A peer that is merely slow would answer the
/// large request first, since that was sent a second earlier, and also has a second longer to finish.
async fn responds_meanwhile(spare: Option<&Connection>) -> bool {
    let Some(spare) = spare else { return false };
    run_for(ATTEMPT_PAUSE).await;

    let request = small_request();
    tokio::select! {
        response = spare.call_at(&request, VERSION, CONNECTION_TIMEOUT) => response.is_ok(),
        () = run_for(ATTEMPT_PAUSE) => false,
    }
}

fn small_request() -> ApiVersionsRequest {
    ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("loggos"))
        .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")))
}

/// Waits until this broker's network threads have been running for `time`. Time in which the threads are
/// paused or starved hardly counts, so a broker doesn't blame a link for its own slowness.
pub(super) async fn run_for(time: Duration) {
    let mut left = time;
    while !left.is_zero() {
        let began = Instant::now();
        tokio::time::sleep(TICK.min(left)).await;
        left = left.saturating_sub(began.elapsed().min(TICK_MAX));
    }
}
