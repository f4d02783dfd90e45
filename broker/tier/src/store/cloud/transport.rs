//! What `object_store` lacks at the level of HTTP: a checksum and the progress of each upload, retries of a
//! listing's later pages alone, and lookups that outlast a name server.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use loggos_dial::{Addresses, PeerCheck};
use md5::{Digest, Md5};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{
    DnsError, DnsFuture, DnsResolver, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, PutPayload};
use rand::seq::SliceRandom;

use crate::store::retrying::{RETRIES, backoff};

const SHA256_HEX_LEN: usize = 64;
/// The HTTP client takes an upload in chunks of this size, as the socket has room.
const CHUNK_BYTES: usize = 256 << 10;

tokio::task_local! {
    /// What the running future uploads. The request for a part takes no extensions that could carry it.
    pub(super) static UPLOAD: Content;
}

/// The body of an upload, which can't be read back from its request.
#[derive(Clone)]
pub(super) struct Content {
    pub bytes: Bytes,
    /// Whether the socket is still taking the body. While it is, the store's `send` extends its timeout.
    pub is_sending: Arc<AtomicBool>,
}

/// The HTTP client drops it once the socket has the last byte.
struct Sending(Content);

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.0.is_sending.store(false, Ordering::Relaxed);
    }
}

impl Content {
    /// The content that `request` uploads; `None` for others, such as an upload's request for credentials.
    fn of(request: &HttpRequest) -> Option<Self> {
        let content = UPLOAD.try_with(Self::clone).ok()?;
        let is_upload = request.method() == "PUT" && request.body().content_length() == content.bytes.len();
        is_upload.then_some(content)
    }

    fn into_payload(self) -> PutPayload {
        self.is_sending.store(true, Ordering::Relaxed);
        let bytes = Bytes::from_owner(Sending(self));
        bytes.chunks(CHUNK_BYTES).map(|chunk| bytes.slice_ref(chunk)).collect()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Connector {
    /// Azure's shared key signs the checksum too.
    pub azure: Arc<OnceLock<AzureCredentialProvider>>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // A timeout for the whole request would end a large transfer that makes progress. The store sets its
        // own timeouts instead, in `within` and `send`.
        let lookups = Arc::new(SharedLookups::new(options));
        let options = options.clone().with_timeout_disabled().with_dns_resolver(lookups);
        let client = ReqwestConnector::default().connect(&options)?;
        Ok(HttpClient::new(Transport { client, connector: self.clone() }))
    }
}

/// Takes addresses from the lookups of this process. The HTTP client races the two families itself.
#[derive(Clone, Copy, Debug)]
struct SharedLookups {
    accepted: Addresses,
    /// Whether the load is spread over a name's addresses.
    shuffles: bool,
}

impl SharedLookups {
    fn new(options: &ClientOptions) -> Self {
        let is_off = |key| options.get_config_value(&key).is_some_and(|value| value == "false");
        let is_verified =
            is_off(ClientConfigKey::AllowHttp) && is_off(ClientConfigKey::AllowInvalidCertificates);
        Self {
            accepted: PeerCheck::Certificate { has_tls: is_verified }.accepted_addresses(),
            shuffles: !is_off(ClientConfigKey::RandomizeAddresses),
        }
    }

    async fn addresses(self, host: String) -> Result<Vec<IpAddr>, DnsError> {
        // The HTTP client's timeout for connecting covers the lookup.
        let found = loggos_dial::lookup(&host, 0, self.accepted, Duration::MAX).await?;
        let mut addresses: Vec<IpAddr> = found.iter().map(SocketAddr::ip).collect();
        if self.shuffles {
            addresses.shuffle(&mut rand::rng());
        }
        Ok(addresses)
    }
}

impl DnsResolver for SharedLookups {
    fn resolve(&self, host: &str) -> DnsFuture {
        Box::pin(self.addresses(host.to_owned()))
    }
}

#[derive(Debug)]
struct Transport {
    client: HttpClient,
    connector: Connector,
}

impl Transport {
    async fn add_checksum(&self, request: &mut HttpRequest, content: &[u8]) -> object_store::Result<()> {
        let headers = request.headers_mut();
        // S3 checks a signed payload by this hash. An unsigned one has a shorter placeholder here.
        if headers.get("x-amz-content-sha256").is_some_and(|hash| hash.len() == SHA256_HEX_LEN) {
            return Ok(());
        }

        let checksum = BASE64_STANDARD.encode(Md5::digest(content));
        headers.insert("content-md5", checksum.parse().expect("base64 is valid in a header"));

        let signature = headers.get("authorization").and_then(|value| value.to_str().ok());
        let account =
            signature.and_then(|text| Some(text.strip_prefix("SharedKey ")?.split_once(':')?.0.to_owned()));
        if let Some(account) = account
            && let Some(provider) = self.connector.azure.get()
        {
            headers.remove("authorization");
            let credential = provider.get_credential().await?;
            AzureAuthorizer::new(&credential, &account).try_authorize(request)?;
        }
        Ok(())
    }

    /// `None` after a failure that may pass.
    async fn try_page(&self, request: HttpRequest) -> Option<HttpResponse> {
        let (parts, body) = self.client.execute(request).await.ok()?.into_parts();
        let body = body.bytes().await.ok()?;
        if matches!(parts.status.as_u16(), 408 | 429 | 500..) {
            return None;
        }
        Some(HttpResponse::from_parts(parts, body.into()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(content) = Content::of(&request) {
            self.add_checksum(&mut request, &content.bytes)
                .await
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            // A body of one chunk reports no progress, and must finish within the store's initial timeout.
            if content.bytes.len() > CHUNK_BYTES {
                *request.body_mut() = content.into_payload().into();
            }
        }

        // `Retrying` can't repeat a listing that has begun, so its later pages are retried here. The last
        // attempt is the one below, whose error reaches the caller.
        let mut query = request.uri().query().unwrap_or_default().split('&');
        if query.any(|pair| pair.starts_with("continuation-token=") || pair.starts_with("marker=")) {
            for failures in 0..RETRIES {
                if let Some(response) = self.try_page(request.clone()).await {
                    return Ok(response);
                }
                tokio::time::sleep(backoff(failures)).await;
            }
        }

        self.client.execute(request).await
    }
}
