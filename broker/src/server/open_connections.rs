//! The open connections of all listeners, so that a thread outside the async runtime can close them even
//! while the connections' own tasks are blocked on the disk.

use std::collections::HashMap;
use std::net::Shutdown;
use std::sync::Arc;

use loggos_trust::stream::Stream;
use parking_lot::Mutex;

/// The streams of all open connections, keyed by their addresses in memory.
#[derive(Default)]
pub(crate) struct OpenConnections(Mutex<HashMap<usize, Arc<Stream>>>);

/// Keeps a stream in [`OpenConnections`] until this value is dropped.
pub(super) struct OpenConnectionGuard<'a> {
    pub stream: Arc<Stream>,
    all: &'a OpenConnections,
}

impl OpenConnections {
    pub(super) fn register(&self, stream: Stream) -> OpenConnectionGuard<'_> {
        let stream = Arc::new(stream);
        self.0.lock().insert(Arc::as_ptr(&stream).addr(), Arc::clone(&stream));
        OpenConnectionGuard { stream, all: self }
    }

    pub fn close_all(&self) {
        for stream in self.0.lock().values() {
            let _ = socket2::SockRef::from(stream.tcp()).shutdown(Shutdown::Both);
        }
    }
}

impl Drop for OpenConnectionGuard<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&Arc::as_ptr(&self.stream).addr());
    }
}
