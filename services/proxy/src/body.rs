//! Reads and decompresses a request's body, within the limits on its size, on its user's bodies and on all.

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

/// Bytes that count as in flight until they are dropped. They are counted as they arrive, so that an
/// announced length reserves nothing.
struct Buffer {
    bytes: Vec<u8>,
    shared: Held,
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
        Self { permit: memory.take(0).expect("nothing is always available"), memory: memory.clone() }
    }

    fn grow(&mut self, bytes: usize) -> Option<()> {
        self.permit.merge(self.memory.take(bytes)?);
        Some(())
    }
}

impl Buffer {
    fn new(shared: &Memory, of_user: Option<&Memory>) -> Self {
        Self { bytes: Vec::new(), shared: Held::new(shared), of_user: of_user.map(Held::new) }
    }

    fn push(&mut self, chunk: &[u8]) -> Result<()> {
        if self.bytes.len() + chunk.len() > BODY_MAX {
            return Err(Error::TooLarge);
        }

        if let Some(of_user) = &mut self.of_user {
            of_user.grow(chunk.len()).ok_or(Error::Busy("bytes of this user"))?;
        }
        self.shared.grow(chunk.len()).ok_or(Error::Busy("bytes"))?;

        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn inflate(self) -> Result<Self> {
        let mut plain = Self::new(&self.shared.memory, self.of_user.as_ref().map(|held| &held.memory));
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

    let mut buffer = Buffer::new(&call.proxy.requests, call.share.as_ref().map(|share| &share.requests));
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

    use super::*;
    use crate::state::UserShare;

    fn inflated(memory: &Memory, plain: &[u8]) -> Result<Buffer> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(plain).unwrap();
        let mut packed = Buffer::new(memory, None);
        packed.push(&encoder.finish().unwrap())?;
        packed.inflate()
    }

    #[test]
    fn a_body_is_bounded_alone_and_with_the_others_until_it_is_dropped() {
        let memory = Memory::default();
        let zeros = vec![0; BODY_MAX + 1];
        assert!(matches!(inflated(&memory, &zeros), Err(Error::TooLarge)));
        let full = || {
            let mut buffer = Buffer::new(&memory, None);
            buffer.push(&zeros[1..]).map(|()| buffer)
        };
        let held: Vec<_> = std::iter::from_fn(|| full().ok()).collect();
        assert_eq!(held.len(), 4);
        assert!(matches!(inflated(&memory, b"tea"), Err(Error::Busy(_))));
        drop(held);
        assert_eq!(inflated(&memory, b"tea").unwrap().bytes, b"tea");
    }

    #[test]
    fn a_user_with_a_login_gets_half_of_the_memory() {
        let memory = Memory::default();
        let [ann, bob] = [UserShare::default(), UserShare::default()];
        let zeros = vec![0; BODY_MAX];
        let fill = |share: &UserShare| {
            let full = || {
                let mut buffer = Buffer::new(&memory, Some(&share.requests));
                buffer.push(&zeros).ok().map(|()| buffer)
            };
            Vec::from_iter(std::iter::from_fn(full))
        };

        let held = [fill(&ann), fill(&bob)];
        assert_eq!(held.each_ref().map(Vec::len), [2, 2]);
        drop(held);
        assert_eq!(fill(&ann).len(), 2);
    }
}
