//! Sessions on the coordinator's port when a login fails or is revoked.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use loggos_client::lock::{LockOptions, LockService};
use loggos_harness::{DEADLINE, Server, eventually};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::{XID_AUTH, XID_PING, op};
use loggos_protocol::zookeeper::request::Create;
use loggos_protocol::zookeeper::{Acl, ConnectRequest, ConnectResponse, ErrorCode, Id, Request};
use loggos_registry::RegistrySecurity;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::scratch::Scratch;

/// A ZooKeeper client that does nothing by itself.
struct Connection {
    stream: StreamOwned<ClientConnection, TcpStream>,
}

impl Connection {
    /// Creates a session, or resumes the one of an earlier response.
    fn open(
        server: &Server,
        timeout_ms: i32,
        resumed: Option<&ConnectResponse>,
    ) -> io::Result<(Self, ConnectResponse)> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(server.credentials().authority().roots().iter().cloned());
        let config =
            ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
        let config = config
            .with_safe_default_protocol_versions()
            .expect("the default versions")
            .with_root_certificates(roots);
        let tls = ClientConnection::new(
            Arc::new(config.with_no_client_auth()),
            "localhost".try_into().expect("a host name"),
        );
        let socket = TcpStream::connect(server.addresses().coordinator.expect("a combined server"))?;
        socket.set_read_timeout(Some(DEADLINE))?;
        let (mut connection, mut frame) =
            (Self { stream: StreamOwned::new(tls.expect("a valid config"), socket) }, BytesMut::new());
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::new(0),
            timeout_ms,
            session: resumed.map_or(SessionId::new(0), |response| response.session),
            password: Bytes::copy_from_slice(&resumed.map_or([0; 16], |response| response.password)),
            read_only: None,
        };
        request.encode(&mut frame);
        connection.stream.write_all(&framed(&frame))?;
        let response = ConnectResponse::decode(connection.frame()?).expect("a response");
        Ok((connection, response))
    }

    fn frame(&mut self) -> io::Result<Bytes> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame).map(|()| frame.into())
    }

    /// Sends all requests at once, and returns the xid and the error of each of the first responses.
    fn call(&mut self, requests: &[(i32, Request)], responses: usize) -> io::Result<Vec<(i32, ErrorCode)>> {
        let frames = requests.iter().flat_map(|(xid, request)| {
            let mut payload = BytesMut::new();
            request.encode(*xid, &mut payload);
            framed(&payload)
        });
        self.stream.write_all(&frames.collect::<Vec<_>>())?;
        let int = |bytes: &[u8]| i32::from_be_bytes(bytes.try_into().expect("four bytes"));
        (0..responses)
            .map(|_| self.frame().map(|frame| (int(&frame[..4]), ErrorCode::new(int(&frame[12..16])))))
            .collect()
    }
}

fn framed(payload: &[u8]) -> Vec<u8> {
    [&u32::try_from(payload.len()).expect("a short frame").to_be_bytes(), payload].concat()
}

fn login(credentials: &str) -> (i32, Request) {
    (XID_AUTH, Request::Auth { kind: 0, scheme: "digest".to_owned(), auth: credentials.to_owned().into() })
}

fn with_users(scratch: &Scratch, names: &[&str]) -> Server {
    let server = Server::secured(&[]);
    scratch.write("password", "right");
    for name in names {
        scratch.ok(&format!(
            "registry user create {name} --path /locks --password-file password {}",
            server.as_server()
        ));
    }
    server
}

#[test]
fn the_session_and_the_lock_of_a_deleted_or_replaced_user_end_although_it_keeps_reconnecting() {
    let scratch = Scratch::new();
    let server = with_users(&scratch, &["deleted", "replaced", "next"]);
    let revoke = |user: &str, command: &str| {
        let (mut connection, session) = Connection::open(&server, 10_000, None).unwrap();
        let acl = vec![Acl { perms: 31, id: Id { scheme: "world".to_owned(), id: "anyone".to_owned() } }];
        let lock = Create {
            op: op::CREATE,
            path: format!("/locks/{user}"),
            data: None,
            acl,
            flags: 1,
            ttl_ms: None,
        };
        let login = login(&format!("{user}:right"));
        assert_eq!(
            connection.call(&[login.clone(), (1, Request::Create(lock))], 2).unwrap()[1],
            (1, ErrorCode::new(0))
        );
        scratch.ok(&format!("registry user {command} {}", server.as_server()));
        eventually("the session expires", || {
            let Ok((mut connection, response)) = Connection::open(&server, 10_000, Some(&session)) else {
                return false;
            };
            let _ = connection.call(&[login.clone(), (XID_PING, Request::Ping), (1, Request::WhoAmI)], 2);
            response.timeout_ms == 0
        });
    };
    std::thread::scope(|scope| {
        scope.spawn(|| revoke("deleted", "delete deleted"));
        revoke("replaced", "create replaced --path /locks --replace");
    });

    let security = RegistrySecurity::from_file(scratch.path("next-registry/client.properties")).unwrap();
    let address = server.addresses().coordinator.unwrap().to_string();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let locks = LockService::with_security(&address, LockOptions::default(), security).await.unwrap();
        assert_eq!(locks.session().latest_children("/locks").await.unwrap(), [""; 0]);
    });
}

#[test]
fn a_failed_login_is_audited_and_nothing_overtakes_its_delay() {
    let scratch = Scratch::new();
    let server = with_users(&scratch, &["app"]);
    let read = || (1, Request::GetData { path: "/locks".to_owned(), watch: false });
    let (mut connection, session) = Connection::open(&server, 40_000, None).unwrap();
    let responses = connection.call(&[login("app:guess"), read(), login("app:right"), read()], 4).unwrap();
    let errors: Vec<_> = responses.into_iter().map(|(_, error)| error).collect();
    assert_eq!(errors, [ErrorCode::new(0), ErrorCode::NO_AUTH, ErrorCode::new(0), ErrorCode::new(0)]);

    let (mut resumed, _) = Connection::open(&server, 40_000, Some(&session)).unwrap();
    let responses = resumed.call(&[(XID_PING, Request::Ping), login("app:right")], 2).unwrap();
    assert_eq!(responses[1].0, XID_PING, "a resumed session is kept alive from its login on");

    let (mut sasl, _) = Connection::open(&server, 40_000, None).unwrap();
    let steps = [Bytes::new(), Bytes::from_static(b"nonsense")].map(|token| (1, Request::Sasl { token }));
    assert_eq!(sasl.call(&steps, 2).unwrap()[1].1, ErrorCode::AUTH_FAILED);
    server.logs(&["login as registry user", "app", "has failed"]);
    server.audits(&["login_failed", "COORDINATOR", "DIGEST-MD5"]);
    let entries = server.audits(&["login_failed", "COORDINATOR", "\"digest\"", "User:app"]);
    assert!(!entries.contains("guess"), "{entries}");
}
