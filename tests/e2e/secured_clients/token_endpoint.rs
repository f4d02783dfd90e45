//! An OAuth issuer on loopback that grants tokens for client credentials.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;

use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::sign::SigningKey;
use serde_json::json;
use tokio::runtime::Runtime;

/// The secret of the one client, `app`.
pub const CLIENT_SECRET: &str = "client-secret";
/// What precedes the 32 bytes of an Ed25519 key in PKCS#8.
const PKCS8_HEAD: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub struct TokenEndpoint {
    pub url: String,
    /// The flags of a server that trusts it.
    pub server_flags: String,
    key: Arc<dyn SigningKey>,
    granted: Arc<AtomicUsize>,
    _runtime: Runtime,
}

impl TokenEndpoint {
    pub fn start(lifetime_seconds: u64) -> Self {
        let key = any_eddsa_type(&[PKCS8_HEAD, &rand::random::<[u8; 32]>()].concat().into()).expect("a key");
        let public = BASE64.encode(key.public_key().expect("known").last_chunk::<32>().expect("32 bytes"));
        let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": public }] });
        let granted = Arc::new(AtomicUsize::new(0));
        let (counter, signer) = (Arc::clone(&granted), Arc::clone(&key));
        let grant = move |headers: HeaderMap, form: String| async move {
            let expected = format!("Basic {}", BASE64_STANDARD.encode(format!("app:{CLIENT_SECRET}")));
            if headers["authorization"] != expected || !form.contains("grant_type=client_credentials") {
                return (StatusCode::UNAUTHORIZED, Json(json!({ "error": "invalid_client" })));
            }
            counter.fetch_add(1, Ordering::Relaxed);
            (
                StatusCode::OK,
                Json(
                    json!({ "access_token": token(&*signer, "app", lifetime_seconds), "expires_in": lifetime_seconds }),
                ),
            )
        };
        let routes = Router::new().route("/keys", get(Json(keys))).route("/token", post(grant));
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
        let base = format!("http://{}", listener.local_addr().expect("an address"));
        runtime.spawn(axum::serve(listener, routes).into_future());
        let server_flags = format!(
            "--set sasl.oauthbearer.expected.issuer=test --set sasl.oauthbearer.expected.audience=kafka \
             --set sasl.oauthbearer.jwks.endpoint.url={base}/keys"
        );
        Self { url: format!("{base}/token"), server_flags, key, granted, _runtime: runtime }
    }

    /// A token for any user.
    pub fn token(&self, user: &str, lifetime_seconds: u64) -> String {
        token(&*self.key, user, lifetime_seconds)
    }

    pub fn granted(&self) -> usize {
        self.granted.load(Ordering::Relaxed)
    }
}

fn token(key: &dyn SigningKey, user: &str, lifetime_seconds: u64) -> String {
    let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let claims =
        json!({ "iss": "test", "aud": "kafka", "sub": user, "iat": now, "exp": now + lifetime_seconds });
    let signed = [json!({ "alg": "EdDSA" }), claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let signature =
        key.choose_scheme(&[SignatureScheme::ED25519]).expect("its scheme").sign(signed.as_bytes());
    format!("{signed}.{}", BASE64.encode(signature.expect("a signature")))
}
