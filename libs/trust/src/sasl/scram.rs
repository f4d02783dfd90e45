//! SCRAM (RFC 5802), both sides, as Kafka has it: UTF-8 without SASLprep, and no channel binding. Pure.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::str::FromStr;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use zeroize::Zeroizing;

use super::{Mechanism, SaslError, split_header, text, unescape};

/// The iteration counts that Kafka allows in a credential.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;
/// The most iterations that a server can make a client compute.
const CLIENT_ITERATIONS_MAX: u32 = 1_000_000;
/// The attributes that RFC 5802 defines, which no extension may repeat.
const ATTRIBUTES: [&str; 9] = ["a=", "n=", "r=", "c=", "s=", "i=", "p=", "v=", "e="];

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl Hash {
    /// Every hash function.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The mechanism's number in Kafka's user APIs.
    pub const fn code(self) -> i8 {
        self as i8
    }

    /// The hash function of this number.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| hash.code() == code)
    }

    /// The SCRAM mechanism that uses this hash function.
    pub const fn mechanism(self) -> Mechanism {
        match self {
            Self::Sha256 => Mechanism::ScramSha256,
            Self::Sha512 => Mechanism::ScramSha512,
        }
    }

    /// The bytes of a digest, and so of a salted password.
    pub fn output_len(self) -> usize {
        self.algorithm().digest_algorithm().output_len()
    }

    /// PBKDF2 of a password, which takes milliseconds.
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    /// The HMAC of a message.
    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), message).as_ref().to_vec()
    }

    /// The digest of some bytes.
    pub fn digest(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), bytes).as_ref().to_vec()
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// What a server stores of a password. Its text is Kafka's: `salt=…,stored_key=…,server_key=…,iterations=…`.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
    iterations: u32,
}

impl Credential {
    /// The credential of a password.
    pub fn from_password(hash: Hash, password: &str, salt: &[u8], iterations: u32) -> Self {
        Self::from_salted(
            hash,
            &Zeroizing::new(hash.salted_password(password, salt, iterations)),
            salt,
            iterations,
        )
    }

    /// The credential of a password that a client has salted.
    pub fn from_salted(hash: Hash, salted: &[u8], salt: &[u8], iterations: u32) -> Self {
        Self {
            salt: salt.to_vec(),
            stored_key: hash.digest(&hash.hmac(salted, b"Client Key")),
            server_key: hash.hmac(salted, b"Server Key"),
            iterations,
        }
    }

    /// A credential that no password matches, for a user that doesn't exist. Its salt is stable and looks
    /// like a [`nonce`](super::nonce), so that the exchange doesn't reveal which names exist.
    pub fn decoy(hash: Hash, key: &[u8], user: &str, iterations: u32) -> Self {
        let salt = base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(&hash.hmac(key, user.as_bytes())[..24]);
        let zeros = vec![0; hash.output_len()];
        Self { salt: salt.into_bytes(), stored_key: zeros.clone(), server_key: zeros, iterations }
    }

    /// The iteration count with which the password was salted.
    pub const fn iterations(&self) -> u32 {
        self.iterations
    }

    /// Whether this is the credential of `password`. Runs PBKDF2.
    pub fn matches(&self, hash: Hash, password: &str) -> bool {
        equal(&Self::from_password(hash, password, &self.salt, self.iterations).stored_key, &self.stored_key)
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, stored, server] =
            [&self.salt, &self.stored_key, &self.server_key].map(|key| BASE64.encode(key));
        write!(
            formatter,
            "salt={salt},stored_key={stored},server_key={server},iterations={}",
            self.iterations
        )
    }
}

impl FromStr for Credential {
    type Err = SaslError;

    fn from_str(text: &str) -> Result<Self, SaslError> {
        Ok(Self {
            salt: binary(text, "salt=")?,
            stored_key: binary(text, "stored_key=")?,
            server_key: binary(text, "server_key=")?,
            iterations: iterations(text, "iterations=")?,
        })
    }
}

/// The client's first message, as the server reads it.
pub struct ClientFirst {
    user: String,
    nonce: String,
    header: String,
    bare: String,
}

impl ClientFirst {
    /// Reads the message.
    ///
    /// # Errors
    /// When it is malformed, or requires what Kafka's SCRAM or this server lacks.
    pub fn parse(message: &[u8]) -> Result<Self, SaslError> {
        let message = text(message)?;
        let (id, bare) = split_header(message)?;
        check_order(bare, &["n=", "r="])?;
        let user = unescape(attribute(bare, "n=")?)?;
        if id.is_some_and(|id| id != user) {
            return Err(SaslError::OtherUser);
        }
        if bare.split(',').any(|pair| pair.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(SaslError::Unsupported("a delegation token"));
        }

        let header = message[..message.len() - bare.len()].to_owned();
        Ok(Self { user, nonce: attribute(bare, "r=")?.to_owned(), header, bare: bare.to_owned() })
    }

    /// The user whose credential the server needs.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Starts the server's side.
    pub fn challenge(self, hash: Hash, credential: Credential, server_nonce: &str) -> Server {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let first = format!("r={nonce},s={},i={}", BASE64.encode(&credential.salt), credential.iterations);
        Server { hash, credential, client: self, nonce, first }
    }
}

/// A server that waits for the client's proof.
pub struct Server {
    hash: Hash,
    credential: Credential,
    client: ClientFirst,
    nonce: String,
    first: String,
}

impl Server {
    /// The server's first message.
    pub fn first(&self) -> Vec<u8> {
        self.first.clone().into_bytes()
    }

    /// The user that the client claims to be.
    pub fn user(&self) -> &str {
        self.client.user()
    }

    /// Checks the client's proof, and gives the server's final message.
    ///
    /// # Errors
    /// When the message is malformed or belongs to another exchange, or the proof is wrong.
    pub fn verify(&self, client_final: &[u8]) -> Result<Vec<u8>, SaslError> {
        let (signed, proof) = text(client_final)?.rsplit_once(',').ok_or(SaslError::Malformed("p="))?;
        check_order(signed, &["c=", "r="])?;
        let proof = binary(proof, "p=")?;
        let nonce = attribute(signed, "r=")?;

        // Before 2.6.1, librdkafka repeats its own nonce in front. The server's part still makes the proof
        // fresh.
        if nonce != self.nonce && nonce.strip_prefix(&self.client.nonce) != Some(&self.nonce) {
            return Err(SaslError::Malformed("nonce"));
        }
        if binary(signed, "c=")? != self.client.header.as_bytes() {
            return Err(SaslError::Malformed("c="));
        }

        let transcript = format!("{},{},{signed}", self.client.bare, self.first);
        let Credential { stored_key, server_key, .. } = &self.credential;
        let client_key = xor(&proof, &self.hash.hmac(stored_key, transcript.as_bytes()));
        if proof.len() != self.hash.output_len() || !equal(&self.hash.digest(&client_key), stored_key) {
            return Err(SaslError::WrongProof);
        }

        Ok(format!("v={}", BASE64.encode(self.hash.hmac(server_key, transcript.as_bytes()))).into_bytes())
    }
}

/// The client's side of an exchange.
pub struct Client {
    hash: Hash,
    password: Zeroizing<String>,
    nonce: String,
    bare: String,
    server_signature: Option<Vec<u8>>,
}

impl Client {
    /// Starts an exchange with a fresh [`nonce`](super::nonce).
    pub fn new(hash: Hash, user: &str, password: &str, nonce: &str) -> Self {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        Self {
            hash,
            password: password.to_owned().into(),
            nonce: nonce.to_owned(),
            bare,
            server_signature: None,
        }
    }

    /// The client's first message.
    pub fn first(&self) -> Vec<u8> {
        format!("n,,{}", self.bare).into_bytes()
    }

    /// The client's final message. Runs PBKDF2.
    ///
    /// # Errors
    /// When the server's message is malformed, belongs to another exchange, or has an unsafe iteration count.
    pub fn prove(&mut self, server_first: &[u8]) -> Result<Vec<u8>, SaslError> {
        let hash = self.hash;
        let first = text(server_first)?;
        check_order(first, &["r=", "s=", "i="])?;
        let nonce = attribute(first, "r=")?;
        let salt = binary(first, "s=")?;
        let count = iterations(first, "i=")?;
        if nonce.strip_prefix(&self.nonce).is_none_or(str::is_empty) {
            return Err(SaslError::Malformed("nonce"));
        }

        let salted = Zeroizing::new(hash.salted_password(&self.password, &salt, count));
        let credential = Credential::from_salted(hash, &salted, &salt, count);
        // `biws` is the Base64 of `n,,`, the header that `first` has sent.
        let signed = format!("c=biws,r={nonce}");
        let transcript = format!("{},{first},{signed}", self.bare);
        let signature = hash.hmac(&credential.stored_key, transcript.as_bytes());
        self.server_signature = Some(hash.hmac(&credential.server_key, transcript.as_bytes()));
        let proof = xor(&hash.hmac(&salted, b"Client Key"), &signature);
        Ok(format!("{signed},p={}", BASE64.encode(proof)).into_bytes())
    }

    /// Checks that the server knows the credential.
    ///
    /// # Errors
    /// When it doesn't.
    pub fn verify(&self, server_final: &[u8]) -> Result<(), SaslError> {
        let last = text(server_final)?;
        check_order(last, &["v="])?;
        let signature = binary(last, "v=")?;
        let matches = self.server_signature.as_ref().is_some_and(|expected| equal(expected, &signature));
        if matches { Ok(()) } else { Err(SaslError::WrongSignature) }
    }
}

/// Checks that a message has these attributes in this order, and after them only optional extensions.
fn check_order(message: &str, keys: &[&'static str]) -> Result<(), SaslError> {
    if message.split(',').any(|pair| pair.starts_with("m=")) {
        return Err(SaslError::Unsupported("a mandatory SCRAM extension"));
    }

    let mut pairs = message.split(',');
    for key in keys {
        let pair = pairs.next().ok_or(SaslError::Malformed(key))?;
        if !pair.starts_with(key) {
            return Err(SaslError::Malformed(key));
        }
    }
    match pairs.any(|pair| ATTRIBUTES.iter().any(|key| pair.starts_with(key))) {
        true => Err(SaslError::Malformed("order of attributes")),
        false => Ok(()),
    }
}

fn attribute<'a>(message: &'a str, key: &'static str) -> Result<&'a str, SaslError> {
    let value = message.split(',').find_map(|pair| pair.strip_prefix(key));
    value.filter(|value| !value.is_empty()).ok_or(SaslError::Malformed(key))
}

fn binary(message: &str, key: &'static str) -> Result<Vec<u8>, SaslError> {
    BASE64.decode(attribute(message, key)?).map_err(|_| SaslError::Malformed(key))
}

fn iterations(message: &str, key: &'static str) -> Result<u32, SaslError> {
    let count = attribute(message, key)?.parse().ok();
    let allowed = *ITERATIONS.start()..=CLIENT_ITERATIONS_MAX;
    count.filter(|count| allowed.contains(count)).ok_or(SaslError::Malformed("iteration count"))
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

fn equal(left: &[u8], right: &[u8]) -> bool {
    constant_time::verify_slices_are_equal(left, right).is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_exchange_of_rfc_7677() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let credential = Credential::from_password(Hash::Sha256, "pencil", &salt, 4096);
        let mut client = Client::new(Hash::Sha256, "user", "pencil", "rOprNGfwEbeRWgbNEkqO");
        let first = ClientFirst::parse(&client.first()).unwrap();
        let server = first.challenge(Hash::Sha256, credential, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
        let proof = client.prove(&server.first()).unwrap();
        assert!(proof.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(server.verify(&proof).unwrap(), b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn a_decoy_is_stable_and_matches_no_password() {
        let decoy = |user| Credential::decoy(Hash::Sha512, b"key", user, 4096);
        assert!(decoy("a") == decoy("a") && decoy("a") != decoy("b"));
        assert_eq!(decoy("a").salt.len(), super::super::nonce().len());
        assert!(!decoy("a").matches(Hash::Sha512, ""));
    }

    #[test]
    fn first_messages_with_unsupported_features_are_rejected() {
        for first in ["n,a=b,n=a,r=1", "p=x,,n=a,r=1", "n,,n=a,r=1,tokenauth=true", "n,,n=a=b,r=1", "n,,n=a"]
        {
            assert!(ClientFirst::parse(first.as_bytes()).is_err(), "{first}");
        }
    }

    #[test]
    fn every_message_keeps_the_order_of_its_attributes_and_has_no_mandatory_extension() {
        let mandatory = SaslError::Unsupported("a mandatory SCRAM extension");
        let repeated = SaslError::Malformed("order of attributes");
        let first = |message: &str| ClientFirst::parse(message.as_bytes());
        assert_eq!(first("n,,m=x,n=a,r=1").err(), Some(mandatory));
        assert_eq!(first("n,,r=1,n=a").err(), Some(SaslError::Malformed("n=")));
        assert_eq!(first("n,,n=a,r=1,n=b").err(), Some(repeated));
        let credential = Credential::decoy(Hash::Sha256, b"key", "a", 4096);
        let server = first("n,,n=a,r=1,x=y").unwrap().challenge(Hash::Sha256, credential, "2");
        let mut client = Client::new(Hash::Sha256, "a", "password", "1");
        for (more, expected) in [(",m=x", mandatory), (",r=12", repeated)] {
            assert_eq!(server.verify(format!("c=biws,r=12{more},p=AAAA").as_bytes()), Err(expected));
            assert_eq!(client.prove(format!("r=12,s=AAAA,i=4096{more}").as_bytes()), Err(expected));
            assert_eq!(client.verify(format!("v=AAAA{more}").as_bytes()), Err(expected));
        }
        assert_eq!(server.verify(b"r=12,c=biws,p=AAAA"), Err(SaslError::Malformed("c=")));
        assert_eq!(server.verify(b"c=biws,r=12,x=y,p=AAAA"), Err(SaslError::WrongProof));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn both_sides_agree_and_no_changed_or_replayed_proof_passes(
            user in "(,|=|2C|3D|ü|a){1,8}",
            password in ".{1,12}",
            hash in prop::sample::select(Hash::ALL.to_vec()),
        ) {
            let stored = Credential::from_password(hash, &password, b"salt", 4096).to_string();
            let mut client = Client::new(hash, &user, &password, "client");
            let [server, later] = ["one", "two"].map(|nonce| {
                ClientFirst::parse(&client.first()).unwrap().challenge(hash, stored.parse().unwrap(), nonce)
            });
            prop_assert_eq!(server.user(), user);
            let proof = client.prove(&server.first()).unwrap();
            prop_assert_eq!(client.verify(&server.verify(&proof).unwrap()), Ok(()));
            prop_assert!(later.verify(&proof).is_err() && client.verify(b"v=AAAA").is_err());
            for index in 0..proof.len() {
                let mut changed = proof.clone();
                changed[index] ^= 1;
                prop_assert!(server.verify(&changed).is_err());
            }
        }
    }
}
