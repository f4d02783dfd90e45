//! The first frames of a connection between servers, and the requests outside Paxos: from a server that is
//! not a member yet, or on an operator's behalf. Pure.
//!
//! A connection begins with a [`PeerHello`]. On a connection for Paxos messages or for catch-up, the response
//! is a [`PeerWelcome`], and envelopes follow. The request channel carries one [`PeerRequest`] and one
//! [`PeerResponse`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use loggos_protocol::coding::BufExt;

use crate::paxos::ballot::{EnsembleId, Incarnation, ServerId};
use crate::paxos::codec::{
    CodecError, PaxosFields, put_bytes, put_config, put_list, put_member, put_role, take_config, take_member,
    take_role,
};
use crate::paxos::membership::{EnsembleConfig, MEMBERS_LIMIT, MembershipChange};

/// The first bytes of a peer connection; the last digit is the protocol version.
const MAGIC: u64 = u64::from_be_bytes(*b"lgpeer02");

/// What a connection between two servers is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerChannel {
    /// The Paxos messages that must not be delayed.
    Agreement,
    /// Chosen values and snapshots for a server that catches up.
    Bulk,
    /// One request and its response.
    Request,
}

/// The first frame of the connecting server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHello {
    pub channel: PeerChannel,
    pub ensemble: EnsembleId,
    pub from: ServerId,
    pub incarnation: Incarnation,
}

/// The accepting server's response: its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerWelcome {
    pub ensemble: EnsembleId,
    pub server: ServerId,
    pub incarnation: Incarnation,
    /// The port on which the server currently accepts connections for catch-up traffic (the bulk channel).
    pub bulk_port: u16,
}

/// A request from one server to another, outside of Paxos.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerRequest {
    /// Requests the server's identity and ensemble.
    Info,
    /// Changes the membership, for a joining server or an operator.
    Change(MembershipChange),
    /// Transfers the leadership to this server, or to the most up-to-date one.
    Transfer(Option<ServerId>),
    /// A client's `reconfig`.
    Reconfig(ReconfigRequest),
    /// Requests the server's public security state, its `SecurityAnnouncement`. `needs_secret` says that the
    /// sender lacks the cluster secret. The request needs no authentication.
    Announcement { needs_secret: bool },
    /// Requests the encrypted security policy; with `for_witness`, in the reduced form that a witness may
    /// know.
    Policy { for_witness: bool },
    /// Requests the IP addresses of the clients that security mode `required` would reject.
    Unauthenticated,
    /// Requests a chunk of the imported tree of a server that has no ensemble yet. An empty chunk marks the
    /// end.
    Seed { offset: u64 },
    /// Requests the server's wall clock.
    Clock,
    /// Requests the [`HostResolution`] of a host name.
    Resolve { host: String },
}

/// What a host name resolves to on the server that was asked: the asking server, another host, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum HostResolution {
    Caller,
    Elsewhere,
    Nowhere,
}

/// Identifies an imported tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeedId {
    pub zxid: i64,
    pub digest: u64,
}

/// A client's `reconfig`, with the client's identities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReconfigRequest {
    /// Servers that join or change, as `server.NUMBER=…`, separated by commas.
    pub joining: Option<String>,
    /// The ids of the servers that leave.
    pub leaving: Option<String>,
    /// The complete new membership, as an alternative to `joining` and `leaving`.
    pub members: Option<String>,
    /// The version of the membership that the client expects, or -1.
    pub version: i64,
    /// The client's authenticated identities, as scheme and id.
    pub identities: Vec<(String, String)>,
}

/// The most identities in a `reconfig` request.
const IDENTITIES_MAX: usize = 1024;

/// A server's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    /// A random number drawn at each start, by which a server recognises a connection to itself.
    pub boot: u64,
    pub ensemble: EnsembleId,
    pub server: ServerId,
    pub token: u64,
    /// The server's `--servers` list.
    pub servers: Vec<String>,
    pub bulk_port: u16,
    /// The client address: host and port, or only `:port` for the peer to complete. Empty for a witness.
    pub client: String,
    pub witness: bool,
    pub zone: String,
    /// The first membership of the server's ensemble.
    pub founding: EnsembleConfig,
    pub config: EnsembleConfig,
    /// The leader, as far as the server knows.
    pub leader: ServerId,
    /// Identifies the imported tree with which this server would start a new ensemble; `None` once the server
    /// is a member. A version that can't import trees can't decode a description with this field, and so
    /// forms no ensemble with this server.
    pub seed: Option<SeedId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerResponse {
    ServerInfo(Box<ServerInfo>),
    /// The request has succeeded. For a membership change, the change is in force, and durable on a majority
    /// of the new voters.
    Done,
    /// The leader's peer address, to which the request must go; empty if none is known.
    Redirect(String),
    /// The request is rejected, with this message.
    Rejected(String),
    /// A client's `reconfig` is in force, with this config version.
    Configured(i64),
    /// A client's `reconfig` has failed, with this ZooKeeper error code.
    Failed(i32),
    /// The response to a request for raw data, such as a server's security state, the security policy, or a
    /// chunk of an imported tree.
    Data(Bytes),
}

impl PeerHello {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64(MAGIC);
        out.put_u8(match self.channel {
            PeerChannel::Agreement => 1,
            PeerChannel::Bulk => 2,
            PeerChannel::Request => 3,
        });
        put_identity(&mut out, self.ensemble, self.from, self.incarnation);
        out.freeze()
    }

    pub fn decode(mut reader: Bytes) -> Result<Self, CodecError> {
        if reader.try_get_u64()? != MAGIC {
            return Err(CodecError::Range("the first word"));
        }

        let channel = match reader.try_get_u8()? {
            1 => PeerChannel::Agreement,
            2 => PeerChannel::Bulk,
            3 => PeerChannel::Request,
            _ => return Err(CodecError::Range("a channel")),
        };
        let (ensemble, from, incarnation) = take_identity(&mut reader)?;
        reader.end(Self { channel, ensemble, from, incarnation })
    }
}

impl PeerWelcome {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64(MAGIC);
        put_identity(&mut out, self.ensemble, self.server, self.incarnation);
        out.put_u16(self.bulk_port);
        out.freeze()
    }

    pub fn decode(mut reader: Bytes) -> Result<Self, CodecError> {
        if reader.try_get_u64()? != MAGIC {
            return Err(CodecError::Range("the first word"));
        }

        let (ensemble, server, incarnation) = take_identity(&mut reader)?;
        let bulk_port = reader.try_get_u16()?;
        reader.end(Self { ensemble, server, incarnation, bulk_port })
    }
}

fn put_identity(out: &mut BytesMut, ensemble: EnsembleId, server: ServerId, incarnation: Incarnation) {
    out.put_u128(ensemble.raw());
    out.put_u16(server.raw());
    out.put_u64(incarnation.raw());
}

fn take_identity(reader: &mut Bytes) -> Result<(EnsembleId, ServerId, Incarnation), CodecError> {
    Ok((EnsembleId::new(reader.try_get_u128()?), reader.server()?, Incarnation::new(reader.try_get_u64()?)))
}

impl PeerRequest {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::Info => out.put_u8(1),
            Self::Announcement { needs_secret } => out.put_slice(&[5, u8::from(*needs_secret)]),
            Self::Policy { for_witness } => out.put_slice(&[6, u8::from(*for_witness)]),
            Self::Unauthenticated => out.put_u8(7),
            Self::Clock => out.put_u8(9),
            Self::Resolve { host } => {
                out.put_u8(10);
                put_bytes(&mut out, host.as_bytes());
            }
            Self::Seed { offset } => {
                out.put_u8(8);
                out.put_u64(*offset);
            }
            Self::Change(change) => {
                out.put_u8(2);
                put_change(&mut out, change);
            }
            Self::Transfer(target) => {
                out.put_u8(3);
                out.put_u16(target.unwrap_or_default().raw());
            }
            Self::Reconfig(request) => {
                out.put_u8(4);
                put_reconfig(&mut out, request);
            }
        }
        out.freeze()
    }

    pub fn decode(mut reader: Bytes) -> Result<Self, CodecError> {
        let request = match reader.try_get_u8()? {
            1 => Self::Info,
            2 => Self::Change(take_change(&mut reader)?),
            3 => Self::Transfer(Some(reader.server()?).filter(|server| !server.is_none())),
            4 => Self::Reconfig(take_reconfig(&mut reader)?),
            5 => Self::Announcement { needs_secret: reader.flag()? },
            6 => Self::Policy { for_witness: reader.flag()? },
            7 => Self::Unauthenticated,
            8 => Self::Seed { offset: reader.try_get_u64()? },
            9 => Self::Clock,
            10 => Self::Resolve { host: reader.text()? },
            _ => return Err(CodecError::Range("a request")),
        };
        reader.end(request)
    }
}

fn put_reconfig(out: &mut BytesMut, request: &ReconfigRequest) {
    for text in [&request.joining, &request.leaving, &request.members] {
        put_list(out, text.iter(), |out, text| put_bytes(out, text.as_bytes()));
    }
    out.put_i64(request.version);
    put_list(out, request.identities.iter(), |out, (scheme, id)| {
        put_bytes(out, scheme.as_bytes());
        put_bytes(out, id.as_bytes());
    });
}

fn take_reconfig(reader: &mut Bytes) -> Result<ReconfigRequest, CodecError> {
    let text = |reader: &mut Bytes| reader.list(1, Bytes::long_text).map(|mut texts| texts.pop());
    Ok(ReconfigRequest {
        joining: text(reader)?,
        leaving: text(reader)?,
        members: text(reader)?,
        version: reader.try_get_u64()?.cast_signed(),
        identities: reader.list(IDENTITIES_MAX, |reader| Ok((reader.text()?, reader.long_text()?)))?,
    })
}

fn put_change(out: &mut BytesMut, change: &MembershipChange) {
    match change {
        MembershipChange::Join { member } => {
            out.put_u8(1);
            put_member(out, member);
        }
        MembershipChange::Update { member } => {
            out.put_u8(6);
            put_member(out, member);
        }
        MembershipChange::Voters(ids) => {
            out.put_u8(2);
            put_list(out, ids.iter(), |out, id| out.put_u16(id.raw()));
        }
        MembershipChange::Remove(ids) => {
            out.put_u8(3);
            put_list(out, ids.iter(), |out, id| out.put_u16(id.raw()));
        }
        MembershipChange::Amend { add, remove } => {
            out.put_u8(5);
            put_list(out, add.iter(), |out, id| out.put_u16(id.raw()));
            put_list(out, remove.iter(), |out, id| out.put_u16(id.raw()));
        }
        MembershipChange::Roles(roles) => {
            out.put_u8(4);
            put_list(out, roles.iter(), |out, (id, role)| {
                out.put_u16(id.raw());
                put_role(out, *role);
            });
        }
    }
}

fn take_change(reader: &mut Bytes) -> Result<MembershipChange, CodecError> {
    Ok(match reader.try_get_u8()? {
        1 => MembershipChange::Join { member: take_member(reader)? },
        2 => MembershipChange::Voters(reader.list(MEMBERS_LIMIT, Bytes::server)?.into_iter().collect()),
        3 => MembershipChange::Remove(reader.list(MEMBERS_LIMIT, Bytes::server)?.into_iter().collect()),
        4 => MembershipChange::Roles(
            reader.list(MEMBERS_LIMIT, |reader| Ok((reader.server()?, take_role(reader)?)))?,
        ),
        5 => MembershipChange::Amend {
            add: reader.list(MEMBERS_LIMIT, Bytes::server)?.into_iter().collect(),
            remove: reader.list(MEMBERS_LIMIT, Bytes::server)?.into_iter().collect(),
        },
        6 => MembershipChange::Update { member: take_member(reader)? },
        _ => return Err(CodecError::Range("a change")),
    })
}

impl PeerResponse {
    pub fn json(value: &impl serde::Serialize) -> Self {
        Self::Data(serde_json::to_vec(value).expect("responses are plain lists and structs").into())
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::ServerInfo(info) => {
                out.put_u8(if info.seed.is_some() { 8 } else { 1 });
                out.put_u64(info.boot);
                out.put_u128(info.ensemble.raw());
                out.put_u16(info.server.raw());
                out.put_u64(info.token);
                put_list(&mut out, info.servers.iter(), |out, server| put_bytes(out, server.as_bytes()));
                out.put_u16(info.bulk_port);
                put_bytes(&mut out, info.client.as_bytes());
                out.put_u8(info.witness.into());
                put_bytes(&mut out, info.zone.as_bytes());
                put_config(&mut out, &info.founding);
                put_config(&mut out, &info.config);
                out.put_u16(info.leader.raw());
                if let Some(seed) = info.seed {
                    out.put_i64(seed.zxid);
                    out.put_u64(seed.digest);
                }
            }
            Self::Done => out.put_u8(2),
            Self::Redirect(address) => {
                out.put_u8(3);
                put_bytes(&mut out, address.as_bytes());
            }
            Self::Rejected(why) => {
                out.put_u8(4);
                put_bytes(&mut out, why.as_bytes());
            }
            Self::Configured(version) => {
                out.put_u8(5);
                out.put_i64(*version);
            }
            Self::Data(data) => {
                out.put_u8(7);
                put_bytes(&mut out, data);
            }
            Self::Failed(code) => {
                out.put_u8(6);
                out.put_i32(*code);
            }
        }
        out.freeze()
    }

    pub fn decode(mut reader: Bytes) -> Result<Self, CodecError> {
        let response = match reader.try_get_u8()? {
            kind @ (1 | 8) => Self::ServerInfo(Box::new(ServerInfo {
                boot: reader.try_get_u64()?,
                ensemble: EnsembleId::new(reader.try_get_u128()?),
                server: reader.server()?,
                token: reader.try_get_u64()?,
                servers: reader.list(MEMBERS_LIMIT, Bytes::text)?,
                bulk_port: reader.try_get_u16()?,
                client: reader.text()?,
                witness: reader.try_get_u8()? == 1,
                zone: reader.text()?,
                founding: take_config(&mut reader)?,
                config: take_config(&mut reader)?,
                leader: reader.server()?,
                seed: match kind {
                    8 => Some(SeedId {
                        zxid: reader.try_get_u64()?.cast_signed(),
                        digest: reader.try_get_u64()?,
                    }),
                    _ => None,
                },
            })),
            2 => Self::Done,
            3 => Self::Redirect(reader.text()?),
            4 => Self::Rejected(reader.text()?),
            5 => Self::Configured(reader.try_get_u64()?.cast_signed()),
            6 => Self::Failed(reader.try_get_u32()?.cast_signed()),
            7 => Self::Data(reader.try_get_prefixed()?),
            _ => return Err(CodecError::Range("a response")),
        };
        reader.end(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::membership::{EnsembleMember, EnsembleRole};
    use proptest::prelude::*;

    fn member(id: u16) -> EnsembleMember {
        EnsembleMember {
            id: ServerId::new(id),
            role: EnsembleRole::Voter,
            peer: format!("host{id}:2888"),
            bulk_port: 2889,
            client: format!("host{id}:2181"),
            zone: String::new(),
            token: 77,
            standing: Default::default(),
        }
    }

    #[test]
    fn every_frame_reads_back() {
        let ensemble = EnsembleId::new(9);
        let server = ServerId::new(2);
        let incarnation = Incarnation::new(3);
        for channel in [PeerChannel::Agreement, PeerChannel::Bulk, PeerChannel::Request] {
            let hello = PeerHello { channel, ensemble, from: server, incarnation };
            assert_eq!(PeerHello::decode(hello.encode()), Ok(hello));
        }
        let welcome = PeerWelcome { ensemble, server, incarnation, bulk_port: 3888 };
        assert_eq!(PeerWelcome::decode(welcome.encode()), Ok(welcome));
        let changes = [
            MembershipChange::Join { member: member(4) },
            MembershipChange::Voters([1, 2, 4].map(ServerId::new).into()),
            MembershipChange::Amend { add: [ServerId::new(4)].into(), remove: [server].into() },
            MembershipChange::Remove([3].map(ServerId::new).into()),
            MembershipChange::Roles(vec![
                (server, EnsembleRole::Learner),
                (ServerId::new(1), EnsembleRole::Witness),
            ]),
        ];
        let request = ReconfigRequest {
            joining: Some("server.4=zk-4.zk.production.svc.cluster.local:2888:3888;2181,".repeat(7)),
            leaving: None,
            members: Some(String::new()),
            version: -1,
            identities: vec![("ip".to_owned(), "::1".to_owned())],
        };
        let others = [
            PeerRequest::Info,
            PeerRequest::Announcement { needs_secret: true },
            PeerRequest::Policy { for_witness: true },
            PeerRequest::Seed { offset: 7 },
            PeerRequest::Unauthenticated,
            PeerRequest::Clock,
            PeerRequest::Transfer(None),
            PeerRequest::Transfer(Some(server)),
            PeerRequest::Reconfig(request),
        ];
        for request in changes.map(PeerRequest::Change).into_iter().chain(others) {
            assert_eq!(PeerRequest::decode(request.encode()), Ok(request));
        }
        let info = ServerInfo {
            boot: 5,
            ensemble,
            server,
            token: 6,
            servers: vec!["a:1".to_owned(), "b:2".to_owned()],
            bulk_port: 7,
            client: ":2181".to_owned(),
            witness: true,
            zone: "east".to_owned(),
            founding: EnsembleConfig::founding(vec![member(1)]),
            config: EnsembleConfig::founding(vec![member(1), member(2)]),
            leader: ServerId::new(1),
            seed: None,
        };
        let seed = Some(SeedId { zxid: 8, digest: 9 });
        let responses = [
            PeerResponse::ServerInfo(Box::new(ServerInfo { seed, ..info.clone() })),
            PeerResponse::ServerInfo(Box::new(info)),
            PeerResponse::Done,
            PeerResponse::Redirect("a:2888".to_owned()),
            PeerResponse::Rejected("no".to_owned()),
            PeerResponse::Configured(31),
            PeerResponse::Failed(-14),
            PeerResponse::json(&[1]),
        ];
        for response in responses {
            assert_eq!(PeerResponse::decode(response.encode()), Ok(response));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
            let bytes = Bytes::from(bytes);
            let _ = PeerHello::decode(bytes.clone());
            let _ = PeerWelcome::decode(bytes.clone());
            let _ = PeerRequest::decode(bytes.clone());
            let _ = PeerResponse::decode(bytes);
        }
    }
}
