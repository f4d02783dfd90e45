//! The lower bound for any server: it serves pings and sets with the fewest system calls, and keeps no
//! state.

use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use bytes::BytesMut;
use loggos_harness::Process;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::XID_PING;
use loggos_protocol::zookeeper::reply::encode_reply;
use loggos_protocol::zookeeper::{ConnectResponse, Reply, Stat};
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

use crate::SESSION_TIMEOUT;
use crate::bare_quorum::BareQuorum;

/// The epoll key of the listener. Those of clients are their indexes.
const LISTENER: u64 = u64::MAX;

/// A child process that runs [`serve`] until this is dropped.
pub struct BareServer {
    pub address: String,
    pub process: Process,
}

impl BareServer {
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let listener = Stdio::from(std::os::fd::OwnedFd::from(listener));
        let process =
            Process::spawn(Command::new(std::env::current_exe()?).arg("--bare-server").stdin(listener))?;
        Ok(Self { address, process })
    }
}

/// Serves the listener that is the standard input. Every read must be one connect request, ping or set.
pub fn serve() -> io::Result<()> {
    let (mut quorum, mut reply) = (BareQuorum::start()?, BytesMut::new());
    let poller = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poller, io::stdin(), EventData::new_u64(LISTENER), EventFlags::IN)?;
    let (mut clients, mut events, mut request) = (Vec::new(), [MaybeUninit::uninit(); 256], [0; 256]);
    loop {
        for event in epoll::wait(&poller, &mut events, None)?.0 {
            let key = { event.data }.u64();
            if key == LISTENER {
                let client = TcpStream::from(rustix::net::accept(io::stdin())?);
                let key = EventData::new_u64(clients.len() as u64);
                epoll::add(&poller, &client, key, EventFlags::IN | EventFlags::ET)?;
                clients.push(client);
            } else if let Ok(1..) = clients[key as usize].read(&mut request) {
                let [_, _, _, _, a, b, c, d, ..] = request;
                reply.clear();
                response(i32::from_be_bytes([a, b, c, d]), &mut quorum, &mut reply)?;
                clients[key as usize].write_all(&reply)?;
            }
        }
    }
}

fn response(xid: i32, quorum: &mut BareQuorum, out: &mut BytesMut) -> io::Result<()> {
    match xid {
        // A connect request has its protocol version at this position.
        0 => {
            let (session, timeout_ms) = (SessionId::new(1), SESSION_TIMEOUT.as_millis() as i32);
            ConnectResponse { session, timeout_ms, ..ConnectResponse::refused(Some(false)) }.encode(out);
        }
        XID_PING => encode_reply(out, xid, Zxid::new(0), Ok(&Reply::Empty)),
        _ => {
            quorum.commit()?;
            encode_reply(out, xid, Zxid::new(0), Ok(&Reply::Stat(Stat::default())));
        }
    }
    Ok(())
}
