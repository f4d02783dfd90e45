//! A proxy in front of each server of an ensemble, which cuts one client off.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Open,
    /// Requests are held back, and arrive late.
    NoRequests,
    /// Responses and events are held back.
    NoResponses,
    /// Connections are closed.
    Closed,
}

pub struct Proxy {
    pub address: String,
    link: watch::Sender<Link>,
    _listeners: JoinSet<()>,
}

impl Proxy {
    pub async fn start(servers: &str) -> Self {
        let (link, mut addresses, mut listeners) =
            (watch::Sender::new(Link::Open), Vec::new(), JoinSet::new());
        for server in servers.split(',') {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            addresses.push(listener.local_addr().expect("an address").to_string());
            let (server, link) = (server.to_owned(), link.subscribe());
            listeners.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(serve(client, server.clone(), link.clone()));
                }
            });
        }
        Self { address: addresses.join(","), link, _listeners: listeners }
    }

    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

async fn serve(client: TcpStream, server: String, mut link: watch::Receiver<Link>) -> Option<()> {
    let server = TcpStream::connect(server).await.ok()?;
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
    let (client, server) = (client.into_split(), server.into_split());
    let requests = forward(client.0, server.1, link.clone(), Link::NoRequests);
    let responses = forward(server.0, client.1, link.clone(), Link::NoResponses);
    tokio::select! {
        biased;
        _ = link.wait_for(|link| *link == Link::Closed) => None,
        _ = futures::future::join(requests, responses) => None,
    }
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut link: watch::Receiver<Link>,
    held_by: Link,
) -> Option<()> {
    let mut buffer = [0; 4096];
    loop {
        let count = from.read(&mut buffer).await.ok().filter(|count| *count > 0);
        link.wait_for(|link| *link != held_by).await.ok()?;
        to.write_all(&buffer[..count?]).await.ok()?;
    }
}
