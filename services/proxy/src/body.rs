//! Reads and decompresses a request's body, within the limits on its size and on the bodies in flight.

use std::io::Read;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::OwnedSemaphorePermit;

use crate::call::Call;
use crate::error::{Error, Result};
use crate::memory::Memory;

pub const BODY_MAX: usize = 16 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const INFLATE_STEP: usize = 64 << 10;
/// An address with no more than this in flight may use the budgets' reserves, which the waiting bodies of
/// throttled addresses therefore can't fill.
const LIGHT_ADDRESS_BYTES: usize = 1 << 20;

/// Bytes that count as in flight until they are dropped. They are counted as they arrive, so that an
/// announced length reserves nothing.
struct Buffer {
    bytes: Vec<u8>,
    of_server: Held,
    of_address: Held,
    /// Present if the user has logged in.
    of_user: Option<Held>,
}

/// The bytes that a buffer has taken from a budget.
struct Held {
    memory: Memory,
    permit: OwnedSemaphorePermit,
}

impl Held {
    fn new(memory: &Memory) -> Self {
        let permit = memory.take_with_reserve(0).expect("nothing is always available");
        Self { permit, memory: memory.clone() }
    }

    fn grow(&mut self, bytes: usize, may_use_reserve: bool) -> Option<()> {
        let taken =
            if may_use_reserve { self.memory.take_with_reserve(bytes) } else { self.memory.take(bytes) };
        self.permit.merge(taken?);
        Some(())
    }
}

impl Buffer {
    fn new(of_server: &Memory, of_address: &Memory, of_user: Option<&Memory>) -> Self {
        Self {
            bytes: Vec::new(),
            of_server: Held::new(of_server),
            of_address: Held::new(of_address),
            of_user: of_user.map(Held::new),
        }
    }

    fn push(&mut self, chunk: &[u8]) -> Result<()> {
        if self.bytes.len() + chunk.len() > BODY_MAX {
            return Err(Error::TooLarge);
        }

        self.of_address.grow(chunk.len(), false).ok_or(Error::Busy("bytes of this address"))?;
        let may_use_reserve = self.of_address.memory.used() <= LIGHT_ADDRESS_BYTES;
        if let Some(of_user) = &mut self.of_user {
            of_user.grow(chunk.len(), may_use_reserve).ok_or(Error::Busy("bytes of this user"))?;
        }
        self.of_server.grow(chunk.len(), may_use_reserve).ok_or(Error::Busy("bytes"))?;

        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn inflate(self) -> Result<Self> {
        let of_user = self.of_user.as_ref().map(|held| &held.memory);
        let mut plain = Self::new(&self.of_server.memory, &self.of_address.memory, of_user);
        let mut chunk = vec![0; INFLATE_STEP];
        let mut decoder = flate2::bufread::MultiGzDecoder::new(&self.bytes[..]);
        loop {
            match decoder.read(&mut chunk).map_err(|error| Error::Unreadable(format!("gzip: {error}")))? {
                0 => return Ok(plain),
                read => plain.push(&chunk[..read])?,
            }
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub async fn read(call: &Call, body: Body) -> Result<Bytes> {
    let is_gzip = match call.header("content-encoding").trim().to_ascii_lowercase().as_str() {
        "" | "identity" => false,
        "gzip" | "x-gzip" => true,
        _ => return Err(Error::MediaType("Content-Encoding must be gzip, if there is one")),
    };
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Err(Error::TooLarge);
    }

    let mut buffer =
        Buffer::new(&call.proxy.requests, &call.share.requests, call.share.user_requests.as_ref());
    let mut chunks = body.into_data_stream();
    let receive = async {
        while let Some(chunk) = chunks.next().await {
            buffer.push(&chunk.map_err(|error| Error::Unreadable(error.to_string()))?)?;
        }
        Result::Ok(())
    };
    tokio::time::timeout(BODY_TIMEOUT, receive).await.map_err(|_| Error::BodyTimeout)??;

    let plain = if is_gzip { off_thread(move || buffer.inflate()).await? } else { buffer };
    Ok(Bytes::from_owner(plain))
}

/// Runs work that may take long enough to delay the broker's tasks.
pub async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Unavailable(error.to_string()))?
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::Ipv4Addr;

    use super::*;
    use crate::memory::BODIES_BYTES;
    use crate::state::{AddressShare, AddressShares};

    fn buffer(memory: &Memory, share: &AddressShare, bytes: &[u8]) -> Result<Buffer> {
        let mut buffer = Buffer::new(memory, &share.requests, share.user_requests.as_ref());
        buffer.push(bytes).map(|()| buffer)
    }

    #[test]
    fn a_body_is_bounded_after_decompressing() {
        let share = AddressShares::default().of(None, Ipv4Addr::LOCALHOST.into());
        let inflated = |plain: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(plain).unwrap();
            buffer(&Memory::default(), &share, &encoder.finish().unwrap())?.inflate()
        };
        assert!(matches!(inflated(&vec![0; BODY_MAX + 1]), Err(Error::TooLarge)));
        assert_eq!(inflated(b"tea").unwrap().bytes, b"tea");
    }

    #[test]
    fn an_address_and_a_user_get_part_of_the_memory_and_crowd_out_no_small_body() {
        let memory = Memory::new(BODIES_BYTES);
        let shares = AddressShares::default();
        let callers = [(Some("ann"), 1), (Some("ann"), 2), (None, 1), (None, 2)]
            .map(|(name, host)| shares.of(name.map(str::to_owned), Ipv4Addr::new(10, 0, 0, host).into()));

        let zeros = vec![0; BODY_MAX];
        let fill =
            |share: &AddressShare| Vec::from_iter(std::iter::from_fn(|| buffer(&memory, share, &zeros).ok()));
        let held = callers.each_ref().map(|share| fill(share));
        assert_eq!(held.each_ref().map(Vec::len), [2, 0, 3, 0]);

        let takes_tea = callers.each_ref().map(|share| buffer(&memory, share, b"tea").is_ok());
        assert_eq!(takes_tea, [false, true, false, true]);

        drop(held);
        assert_eq!(fill(&callers[1]).len(), 2);

        let without_login = [fill(&callers[2]), fill(&callers[3])];
        assert_eq!(without_login.each_ref().map(Vec::len), [4, 1]);
    }
}
