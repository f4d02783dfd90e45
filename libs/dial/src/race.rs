//! Connects to the first of several addresses that responds, as in RFC 8305.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::error::Step;

/// The head start of each attempt before the next address is tried too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The first connection to one of `addresses`, of which there is at least one, and its address.
pub(crate) async fn first<T, F: Future<Output = io::Result<T>>>(
    addresses: &[SocketAddr],
    timeout: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<(T, SocketAddr), Step> {
    let mut untried = alternating(addresses);
    let mut attempts = FuturesUnordered::new();
    let mut silent = Vec::new();
    let mut refusal = None;
    let mut deadline = pin!(sleep(timeout));

    loop {
        if let Some(address) = untried.pop_front() {
            let connecting = connect(address);
            attempts.push(async move { (address, connecting.await) });
            silent.push(address);
        }

        let (tried, outcome) = tokio::select! {
            biased;
            attempt = attempts.next() => attempt.expect("the race ends with its last attempt"),
            () = &mut deadline => return Err(Step::ConnectTimeout { tried: silent[0] }),
            () = sleep(ATTEMPT_DELAY), if !untried.is_empty() => continue,
        };
        let cause = match outcome {
            Ok(socket) => return Ok((socket, tried)),
            Err(cause) => cause,
        };

        // A refusal shows that the machine is up, which says more than a family that has no route here.
        let is_refusal = cause.kind() == io::ErrorKind::ConnectionRefused;
        let failure = Step::Connect { tried, cause };
        silent.retain(|address| *address != tried);
        if attempts.is_empty() && untried.is_empty() {
            return Err(refusal.unwrap_or(failure));
        }
        if is_refusal {
            refusal = Some(failure);
        }
    }
}

/// The addresses, each once, with IPv4 and IPv6 in turns. The resolver's order holds otherwise.
fn alternating(addresses: &[SocketAddr]) -> VecDeque<SocketAddr> {
    let is_preferred = |address: &SocketAddr| address.is_ipv4() == addresses[0].is_ipv4();
    let (preferred, others): (Vec<SocketAddr>, Vec<SocketAddr>) =
        addresses.iter().copied().partition(is_preferred);

    let mut ordered = VecDeque::new();
    for index in 0..addresses.len() {
        for address in [preferred.get(index), others.get(index)].into_iter().flatten() {
            if !ordered.contains(address) {
                ordered.push_back(*address);
            }
        }
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: &str = "127.0.0.1:1";
    const REFUSING: &str = "127.0.0.1:2";
    const NO_ROUTE: &str = "[::1]:3";
    const OPEN: &str = "127.0.0.1:4";

    fn parse(addresses: &[&str]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    /// A race in which each address behaves as its name says. No socket is opened.
    async fn race(addresses: &[&str], timeout: Duration) -> Result<String, Step> {
        let connect = |address: SocketAddr| async move {
            match address.to_string().as_str() {
                SILENT => std::future::pending::<io::Result<()>>().await,
                REFUSING => Err(io::ErrorKind::ConnectionRefused.into()),
                NO_ROUTE => Err(io::ErrorKind::NetworkUnreachable.into()),
                _ => Ok(()),
            }
        };
        Ok(first(&parse(addresses), timeout, connect).await?.1.to_string())
    }

    #[tokio::test]
    async fn a_silent_or_failing_address_hides_no_other() {
        assert_eq!(race(&[SILENT, NO_ROUTE, REFUSING, OPEN], Duration::MAX).await.unwrap(), OPEN);
    }

    #[tokio::test]
    async fn the_most_telling_failure_is_reported() {
        let refused = race(&[REFUSING, NO_ROUTE], Duration::MAX).await.unwrap_err();
        assert!(matches!(refused, Step::Connect { tried, .. } if tried.to_string() == REFUSING));

        let late = race(&[REFUSING, SILENT], Duration::ZERO).await.unwrap_err();
        assert!(matches!(late, Step::ConnectTimeout { tried } if tried.to_string() == SILENT));
    }

    #[test]
    fn the_families_take_turns() {
        let given = parse(&["[::1]:1", "[::1]:2", "[::1]:1", "[::1]:3", "127.0.0.1:1"]);
        assert_eq!(alternating(&given), parse(&["[::1]:1", "127.0.0.1:1", "[::1]:2", "[::1]:3"]));
    }
}
