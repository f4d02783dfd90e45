//! A ZooKeeper client, with which the operator copies, removes and creates the registry's nodes. Each
//! function has no result if the connection has failed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::op;
use loggos_protocol::zookeeper::jute::Reader;
use loggos_protocol::zookeeper::request::Create;
use loggos_protocol::zookeeper::{Acl, ConnectRequest, ErrorCode, ReplyHeader, Request};

use super::connection::Connection;
use crate::world::World;

const PORT: u16 = 2181;
const SESSION_TIMEOUT_MS: i32 = 30_000;
const ANY_VERSION: i32 = -1;
const PERSISTENT: i32 = 0;
/// The coordinator's own nodes, which no client can remove.
const RESERVED: &str = "/zookeeper";

pub struct Node {
    pub path: String,
    data: Option<Bytes>,
}

pub struct ZooKeeper<'a> {
    connection: Connection<'a>,
    last_xid: i32,
}

impl<'a> ZooKeeper<'a> {
    /// Opens a session on a drawn server.
    pub async fn connect(world: &'a World) -> Option<Self> {
        let mut connection = Connection::to_port(world, world.pick(&world.members()), PORT);
        connection.timeout = Duration::from_secs(3);
        let client = Self { connection, last_xid: 0 };

        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::new(0),
            timeout_ms: SESSION_TIMEOUT_MS,
            session: SessionId::new(0),
            password: Bytes::from_static(&[0; 16]),
            read_only: None,
        };
        let mut payload = BytesMut::new();
        request.encode(&mut payload);
        client.exchange(&payload).await?;
        Some(client)
    }

    async fn exchange(&self, payload: &[u8]) -> Option<Bytes> {
        let frame = [&(payload.len() as u32).to_be_bytes(), payload].concat();
        self.connection.write(&frame).await?;
        self.connection.read_frame().await
    }

    /// Returns the response's body, or its error.
    async fn call(&mut self, request: Request) -> Option<Result<Reader, ErrorCode>> {
        self.last_xid += 1;
        let mut payload = BytesMut::new();
        request.encode(self.last_xid, &mut payload);

        let mut body = Reader::new(self.exchange(&payload).await?);
        let header = ReplyHeader::decode(&mut body).unwrap();
        assert_eq!(header.xid, self.last_xid, "responses come in the order of their requests");
        Some(if header.error == ErrorCode::OK { Ok(body) } else { Err(header.error) })
    }

    /// Copies a node and all below it, parents first. The root itself is left out, and so is [`RESERVED`].
    pub async fn copy(&mut self, root: &str) -> Option<Vec<Node>> {
        self.call(Request::Sync { path: "/".to_owned() }).await?.ok()?;

        let mut nodes = Vec::new();
        let mut unread = vec![root.to_owned()];
        while let Some(path) = unread.pop() {
            let data = self.call(Request::GetData { path: path.clone(), watch: false }).await?;
            let children = self.call(Request::GetChildren { path: path.clone(), watch: false }).await?;
            let (Ok(mut data), Ok(mut children)) = (data, children) else { continue };

            let parent = path.trim_end_matches('/');
            let children = children.strings().unwrap().into_iter().map(|name| format!("{parent}/{name}"));
            unread.extend(children.filter(|child| child != RESERVED));
            if path != "/" {
                nodes.push(Node { path, data: data.buffer().unwrap() });
            }
        }
        Some(nodes)
    }

    /// Removes nodes, children first: in one transaction as `deleteall` does, or one by one as `rmr` did.
    /// Either may leave nodes, because the brokers change the tree meanwhile.
    pub async fn remove(&mut self, nodes: &[Node], is_atomic: bool) -> Option<()> {
        let delete = |node: &Node| Request::Delete { path: node.path.clone(), version: ANY_VERSION };
        let mut requests = Vec::from_iter(nodes.iter().rev().map(delete));
        if is_atomic {
            requests = vec![Request::Multi(requests)];
        }

        for request in requests {
            let _may_fail = self.call(request).await?;
        }
        Some(())
    }

    /// Creates nodes in one transaction, which fails if any of them exists.
    pub async fn create(&mut self, nodes: &[&Node]) -> Option<()> {
        let create = |node: &&Node| {
            Request::Create(Create {
                op: op::CREATE,
                path: node.path.clone(),
                data: node.data.clone(),
                acl: Acl::open(),
                flags: PERSISTENT,
                ttl_ms: None,
            })
        };

        let _may_fail = self.call(Request::Multi(nodes.iter().map(create).collect())).await?;
        Some(())
    }
}
