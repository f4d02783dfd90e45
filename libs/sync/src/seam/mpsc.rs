//! Channels. Only the receiver's wait is scheduled, so a channel needs room for all that is sent.

use std::panic::Location;
pub use std::sync::mpsc::TryRecvError;
use std::sync::mpsc::{self, RecvError, SyncSender};

use super::scheduled;

#[derive(Debug)]
pub struct Receiver<T>(mpsc::Receiver<T>);

pub fn sync_channel<T>(bound: usize) -> (SyncSender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::sync_channel(bound);
    (sender, Receiver(receiver))
}

impl<T> Receiver<T> {
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.0.try_recv()
    }

    #[track_caller]
    pub fn recv(&self) -> Result<T, RecvError> {
        let Some(thread) = scheduled::current() else { return self.0.recv() };

        let mut received = Err(TryRecvError::Empty);
        let mut is_ready = || {
            received = self.0.try_recv();
            !matches!(received, Err(TryRecvError::Empty))
        };
        thread.wait_until(&mut is_ready, Location::caller());
        received.map_err(|_| RecvError)
    }
}
