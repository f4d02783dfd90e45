//! Members that are too large for one request. The member's node then lists the nodes that hold the pieces
//! of its value. Those are created before that list and deleted after it, so the value changes atomically.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::MemberId;
use loggos_protocol::registry::path;

use super::change::delete_op;
use super::{GroupNodes, GroupStore};
use crate::session::REQUEST_BYTES_MAX;
use crate::{Op, RegistryError};

/// Begins a list of pieces. Any other value is JSON.
const PREFIX: &str = "pieces ";
const PIECE_BYTES: usize = 128 << 10;
/// The largest value of a member, which every coordination server holds in memory.
const MEMBER_BYTES_MAX: usize = 16 << 20;
/// Covers the headers, the chroot and the ACL of a request with one member.
const REQUEST_RESERVE: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Pieces {
    has_parent: bool,
    names: BTreeMap<MemberId, Vec<String>>,
}

impl GroupNodes {
    /// Whether a member's value is too large for one node.
    fn needs_pieces(&self, member: &MemberId, value: &[u8]) -> bool {
        let paths = path::group(&self.group).len() + path::member(&self.group, member).len();
        paths + value.len() + REQUEST_RESERVE > REQUEST_BYTES_MAX
    }

    /// Appends the operations that set or delete a member. They are taken to succeed: after a failure the
    /// group is claimed again.
    pub(super) fn member_ops(
        &mut self,
        member: &MemberId,
        value: Option<&Vec<u8>>,
        ops: &mut Vec<Op>,
    ) -> Result<(), RegistryError> {
        if self.members.get(member) == value {
            return Ok(());
        }

        let path = path::member(&self.group, member);
        let obsolete = self.pieces.names.remove(member);
        let data = match value {
            Some(value) if self.needs_pieces(member, value) => Some(self.split(member, value, ops)?),
            whole => whole.cloned(),
        };

        ops.push(match data {
            Some(data) if self.members.contains_key(member) => Op::Set { path, data, version: None },
            Some(data) => Op::create(path, data),
            None => delete_op(path),
        });
        ops.extend(obsolete.iter().flatten().map(|name| delete_op(self.piece_path(name))));
        Ok(())
    }

    /// Appends the operations that create the pieces, and returns their list.
    fn split(
        &mut self,
        member: &MemberId,
        value: &[u8],
        ops: &mut Vec<Op>,
    ) -> Result<Vec<u8>, RegistryError> {
        if value.len() > MEMBER_BYTES_MAX {
            return Err(RegistryError::TooLarge {
                what: "a member",
                bytes: value.len(),
                limit: MEMBER_BYTES_MAX,
            });
        }

        if !self.pieces.has_parent {
            self.pieces.has_parent = true;
            ops.push(Op::create(path::member_pieces(&self.group), Vec::new()));
        }

        // Each write has another version of the group's node, so no name is in use.
        let version = self.fence.version().map_or(0, |version| version + 1);
        let mut names = Vec::new();
        for piece in value.chunks(PIECE_BYTES) {
            let name = format!("{version}.{}", ops.len());
            ops.push(Op::create(self.piece_path(&name), piece.to_vec()));
            names.push(name);
        }

        let list = format!("{PREFIX}{}", names.join(" "));
        self.pieces.names.insert(member.clone(), names);
        Ok(list.into_bytes())
    }

    fn piece_path(&self, name: &str) -> String {
        format!("{}/{name}", path::member_pieces(&self.group))
    }
}

impl GroupStore {
    /// Replaces the lists in a claimed group's members by their values, and deletes the pieces that an
    /// interrupted write has left.
    pub(super) async fn join_pieces(&self, nodes: &mut GroupNodes) -> Result<(), RegistryError> {
        nodes.pieces.has_parent = true;
        let mut unused =
            BTreeSet::from_iter(self.session().children(&path::member_pieces(&nodes.group)).await?);
        for (member, value) in &nodes.members {
            let Some(list) = value.strip_prefix(PREFIX.as_bytes()) else { continue };
            let names = String::from_utf8_lossy(list).split(' ').map(str::to_owned).collect();
            nodes.pieces.names.insert(member.clone(), names);
        }

        for (member, names) in &nodes.pieces.names {
            let mut paths: Vec<(String, usize)> = Vec::new();
            for name in names {
                let exists = unused.remove(name);
                if exists {
                    let index = paths.len();
                    paths.push((nodes.piece_path(name), index));
                }
            }
            let pieces = Vec::from_iter(self.read_many(paths).await?.into_values());

            // Unless a later coordinator has replaced the pieces, the caller finds the member corrupt.
            if pieces.len() == names.len() {
                nodes.members.insert(member.clone(), pieces.concat());
            } else if self.group_version(&nodes.group).await? != nodes.fence.version() {
                return Err(RegistryError::Conflict);
            }
        }

        // No member lists the remaining pieces. Should a later coordinator have written any of them, its
        // claim makes this fenced write fail.
        let deletions = Vec::from_iter(unused.iter().map(|name| delete_op(nodes.piece_path(name))));
        self.write_fenced(nodes, &deletions).await
    }
}
