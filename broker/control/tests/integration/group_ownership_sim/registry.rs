//! The registry's tree. A session's operations take effect in order, but their callers may resume in any.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_protocol::ids::Zxid;
use loggos_registry::{Done, GroupSession, Op, RegistryError, SessionCall, Znode};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::scheduler::Chance;

/// Data and version by path.
#[derive(Clone, Default)]
struct Nodes(BTreeMap<String, (Vec<u8>, i32)>);

#[derive(Default)]
pub struct Tree {
    nodes: Nodes,
    /// The writes whose check of a version failed.
    pub fenced_writes: usize,
}

impl Nodes {
    fn children(&self, path: &str) -> Vec<String> {
        let prefix = format!("{path}/");
        let below = self.0.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
        below.filter(|name| !name.contains('/')).map(str::to_owned).collect()
    }

    fn version(&self, path: &str, expected: Option<i32>) -> Result<i32, RegistryError> {
        let (_, version) = self.0.get(path).ok_or(RegistryError::Absent)?;
        if expected.is_some_and(|expected| expected != *version) {
            Err(RegistryError::Conflict)
        } else {
            Ok(*version)
        }
    }

    /// Returns the node's version.
    fn apply(&mut self, op: &Op) -> Result<i32, RegistryError> {
        match op {
            Op::Check { path, version } => self.version(path, Some(*version)),
            Op::Create { path, .. } if self.0.contains_key(path) => Err(RegistryError::Exists),
            Op::Create { path, data, .. } => {
                let (parent, _) = path.rsplit_once('/').expect("an absolute path");
                if parent != loggos_protocol::registry::path::GROUPS {
                    self.version(parent, None)?;
                }
                self.0.insert(path.clone(), (data.clone(), 0));
                Ok(0)
            }
            Op::Set { path, data, version } => {
                let next = self.version(path, *version)? + 1;
                self.0.insert(path.clone(), (data.clone(), next));
                Ok(next)
            }
            Op::Delete { path, .. } if !self.children(path).is_empty() => Err(RegistryError::NotEmpty),
            Op::Delete { path, version } => {
                self.version(path, *version).inspect(|_| drop(self.0.remove(path)))
            }
        }
    }
}

impl Tree {
    pub fn get(&self, path: &str) -> Option<Znode> {
        let (data, version) = self.nodes.0.get(path)?.clone();
        Some(Znode { data, version, created: Zxid::new(0), modified: Zxid::new(0), owner: 0 })
    }

    fn multi(&mut self, ops: &[Op]) -> Result<Vec<Done>, RegistryError> {
        let mut changed = self.nodes.clone();
        for (part, op) in ops.iter().enumerate() {
            if let Err(source) = changed.apply(op) {
                self.fenced_writes += usize::from(matches!(op, Op::Check { .. }));
                return Err(RegistryError::Refused { part, source: Box::new(source) });
            }
        }
        self.nodes = changed;
        Ok(vec![None; ops.len()])
    }
}

pub struct Session {
    tree: Arc<Mutex<Tree>>,
    chance: Arc<Chance>,
    loses_messages: bool,
    order: tokio::sync::Mutex<()>,
}

impl Session {
    pub fn new(tree: Arc<Mutex<Tree>>, chance: Arc<Chance>, loses_messages: bool) -> Self {
        Self { tree, chance, loses_messages, order: tokio::sync::Mutex::default() }
    }

    fn call<'a, T: Send>(
        &'a self,
        operation: impl FnOnce(&mut Tree) -> Result<T, RegistryError> + Send + 'a,
    ) -> SessionCall<'a, T> {
        let is_lost = || self.loses_messages && self.chance.below(200) == 0;
        Box::pin(async move {
            let turn = self.order.lock().await;
            self.chance.pause().await;
            let result = if is_lost() { Err(RegistryError::Lost) } else { operation(&mut self.tree.lock()) };
            drop(turn);
            self.chance.pause().await;
            if is_lost() { Err(RegistryError::Lost) } else { result }
        })
    }
}

impl GroupSession for Session {
    fn get<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>> {
        self.call(|tree| Ok(tree.get(path)))
    }

    fn get_latest<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>> {
        self.get(path)
    }

    fn children<'a>(&'a self, path: &'a str) -> SessionCall<'a, Vec<String>> {
        self.call(|tree| Ok(tree.nodes.children(path)))
    }

    fn create_if_absent<'a>(&'a self, path: &'a str, data: &'a [u8]) -> SessionCall<'a, ()> {
        self.call(move |tree| match tree.nodes.apply(&Op::create(path, data.to_vec())) {
            Err(RegistryError::Exists) => Ok(()),
            result => result.map(drop),
        })
    }

    fn set<'a>(&'a self, path: &'a str, data: &'a [u8], version: Option<i32>) -> SessionCall<'a, i32> {
        self.call(move |tree| {
            tree.nodes.apply(&Op::Set { path: path.to_owned(), data: data.to_vec(), version })
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> SessionCall<'a, ()> {
        self.call(|tree| tree.nodes.apply(&Op::Delete { path: path.to_owned(), version: None }).map(drop))
    }

    fn multi<'a>(&'a self, ops: &'a [Op]) -> SessionCall<'a, Vec<Done>> {
        self.call(|tree| tree.multi(ops))
    }

    fn sync(&self) -> SessionCall<'_, ()> {
        self.call(|_| Ok(()))
    }

    fn connection(&self) -> u64 {
        0
    }

    fn is_connected(&self) -> bool {
        true
    }

    fn generation(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }
}
