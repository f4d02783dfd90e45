//! The session through which a broker stores its groups. It is a trait, so that a simulation can run the
//! broker's production code.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::{Done, Op, Registry, RegistryError, Session, Znode};

/// A call of a [`GroupSession`].
pub type SessionCall<'a, T> = BoxFuture<'a, Result<T, RegistryError>>;

/// The calls of a [`Session`] that groups need.
pub trait GroupSession: Send + Sync {
    /// As [`Session::get`].
    fn get<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>>;
    /// As [`Session::get_latest`].
    fn get_latest<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>>;
    /// As [`Session::children`].
    fn children<'a>(&'a self, path: &'a str) -> SessionCall<'a, Vec<String>>;
    /// As [`Session::create_if_absent`].
    fn create_if_absent<'a>(&'a self, path: &'a str, data: &'a [u8]) -> SessionCall<'a, ()>;
    /// As [`Session::set`].
    fn set<'a>(&'a self, path: &'a str, data: &'a [u8], version: Option<i32>) -> SessionCall<'a, i32>;
    /// As [`Session::delete`].
    fn delete<'a>(&'a self, path: &'a str) -> SessionCall<'a, ()>;
    /// As [`Session::multi`].
    fn multi<'a>(&'a self, ops: &'a [Op]) -> SessionCall<'a, Vec<Done>>;
    /// As [`Session::sync`].
    fn sync(&self) -> SessionCall<'_, ()>;
    /// As [`Session::connection`].
    fn connection(&self) -> u64;
    /// As [`Session::is_connected`].
    fn is_connected(&self) -> bool;
    /// As [`Session::generation`].
    fn generation(&self) -> watch::Receiver<u64>;
}

/// The nodes of all consumer groups.
#[derive(Clone)]
pub struct GroupStore(Arc<dyn GroupSession>);

impl GroupStore {
    /// The groups that `session` reaches.
    pub fn new(session: impl GroupSession + 'static) -> Self {
        Self(Arc::new(session))
    }

    /// The session through which the groups are read and written.
    pub fn session(&self) -> &dyn GroupSession {
        &*self.0
    }
}

impl Registry {
    /// The nodes of the consumer groups.
    pub fn groups(&self) -> GroupStore {
        GroupStore::new(self.session().clone())
    }
}

impl GroupSession for Session {
    fn get<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>> {
        Box::pin(self.get(path))
    }

    fn get_latest<'a>(&'a self, path: &'a str) -> SessionCall<'a, Option<Znode>> {
        Box::pin(self.get_latest(path))
    }

    fn children<'a>(&'a self, path: &'a str) -> SessionCall<'a, Vec<String>> {
        Box::pin(self.children(path))
    }

    fn create_if_absent<'a>(&'a self, path: &'a str, data: &'a [u8]) -> SessionCall<'a, ()> {
        Box::pin(self.create_if_absent(path, data))
    }

    fn set<'a>(&'a self, path: &'a str, data: &'a [u8], version: Option<i32>) -> SessionCall<'a, i32> {
        Box::pin(self.set(path, data, version))
    }

    fn delete<'a>(&'a self, path: &'a str) -> SessionCall<'a, ()> {
        Box::pin(self.delete(path))
    }

    fn multi<'a>(&'a self, ops: &'a [Op]) -> SessionCall<'a, Vec<Done>> {
        Box::pin(self.multi(ops))
    }

    fn sync(&self) -> SessionCall<'_, ()> {
        Box::pin(self.sync())
    }

    fn connection(&self) -> u64 {
        self.connection()
    }

    fn is_connected(&self) -> bool {
        self.is_connected()
    }

    fn generation(&self) -> watch::Receiver<u64> {
        self.generation()
    }
}
