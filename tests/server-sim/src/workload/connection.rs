//! A client's connection to one broker. After a `None`, it is broken or silent, and must be dropped.

use std::net::SocketAddrV4;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::poll_fn;
use loggos_protocol::kafka::{KafkaRequest, decode_response, encode_request};
use rustix::io::Errno;

use crate::kernel::Kernel;
use crate::kernel::agenda::{Host, SocketId};
use crate::kernel::network::address_of;
use crate::world::World;

pub const PORT: u16 = 9092;

pub struct Connection<'a> {
    pub broker: Host,
    /// How long it waits for the next bytes.
    pub timeout: Duration,
    world: &'a World,
    socket: SocketId,
    requests: i32,
    responses: i32,
}

impl<'a> Connection<'a> {
    pub fn open(world: &'a World, broker: Host) -> Self {
        Self::to_port(world, broker, PORT)
    }

    pub fn to_port(world: &'a World, broker: Host, port: u16) -> Self {
        let timeout = Duration::from_millis(world.pick(&[700, 3_000]));
        let Kernel { network, agenda, .. } = &mut *world.kernel();
        let socket = network.open(world.plan.client_host());
        network.connect(agenda, socket, SocketAddrV4::new(address_of(broker), port));

        Self { broker, timeout, world, socket, requests: 0, responses: 0 }
    }

    pub fn to_any(world: &'a World) -> Self {
        Self::open(world, world.pick(&world.members()))
    }

    async fn when_ready<T>(&self, mut attempt: impl FnMut(&mut Kernel) -> Result<T, Errno>) -> Option<T> {
        let ready = poll_fn(|context| {
            let mut kernel = self.world.kernel();
            match attempt(&mut kernel) {
                Err(Errno::AGAIN) => {
                    kernel.network.sockets[self.socket].waker = Some(context.waker().clone());
                    Poll::Pending
                }
                done => Poll::Ready(done.ok()),
            }
        });
        self.world.within(self.timeout, ready).await?
    }

    pub async fn write(&self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let sent =
                self.when_ready(|kernel| kernel.network.send(&mut kernel.agenda, self.socket, bytes)).await?;
            bytes = &bytes[sent..];
        }
        Some(())
    }

    async fn read(&self, len: usize) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let part =
                self.when_ready(|kernel| kernel.network.receive(self.socket, len - bytes.len())).await?;
            if part.is_empty() {
                return None;
            }
            bytes.extend(part);
        }
        Some(bytes)
    }

    /// Returns the bytes that follow a length.
    pub async fn read_frame(&self) -> Option<Bytes> {
        let len = u32::from_be_bytes(self.read(4).await?.try_into().unwrap());
        Some(self.read(len as usize).await?.into())
    }

    pub async fn read_to_end(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let part = self.when_ready(|kernel| kernel.network.receive(self.socket, usize::MAX)).await?;
            if part.is_empty() {
                return Some(bytes);
            }
            bytes.extend(part);
        }
    }

    pub async fn send<T: KafkaRequest>(&mut self, version: i16, request: &T) -> Option<()> {
        self.requests += 1;
        self.write(&encode_request(version, self.requests, Some("simulation"), request).unwrap()).await
    }

    pub async fn receive<T: KafkaRequest>(&mut self, version: i16) -> Option<T::Response> {
        let (correlation_id, response) = decode_response::<T>(self.read_frame().await?, version).unwrap();

        self.responses += 1;
        assert_eq!(correlation_id, self.responses, "responses come in the order of their requests");
        Some(response)
    }

    pub async fn call<T: KafkaRequest>(&mut self, version: i16, request: &T) -> Option<T::Response> {
        self.send(version, request).await?;
        self.receive::<T>(version).await
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let Kernel { network, agenda, .. } = &mut *self.world.kernel();
        network.close(agenda, self.socket);
    }
}
