//! Validates a JSON Web Token against an issuer's public keys. Pure. The caller supplies the keys and the
//! time.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

/// Why a token is rejected. The text is for the server's log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum TokenError {
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error("the token is not signed with RS*, PS*, ES* or EdDSA")]
    UnsupportedAlgorithm,
    #[error("none of the issuer's known keys has signed the token, whose key id is {0}")]
    UnknownKey(Value),
    #[error("the token has a wrong signature for the issuer's key {0}")]
    WrongSignature(Value),
    #[error("the token has the issuer {found}, expected is {expected:?}")]
    WrongIssuer { found: Value, expected: String },
    #[error("the token has the audience {found}, expected is one of {expected:?}")]
    WrongAudience { found: Value, expected: Vec<String> },
    #[error("the token has no audience, expected is one of {0:?}")]
    MissingAudience(Vec<String>),
    #[error("the token has the audience {0}, and none is expected")]
    UnexpectedAudience(Value),
    #[error("the token has no claim '{0}' with a user name")]
    MissingSubject(String),
    #[error("the token has no claim '{0}' with a number of seconds")]
    MissingTime(&'static str),
    #[error("the token expired {0} s ago")]
    Expired(i64),
    #[error("the token is valid only in {0} s")]
    NotYetValid(i64),
}

impl TokenError {
    /// Whether the token may be valid under keys that the issuer has published since. Some issuers reuse key
    /// ids.
    pub const fn depends_on_keys(&self) -> bool {
        matches!(self, Self::UnknownKey(_) | Self::WrongSignature(_))
    }

    /// What the operator can do.
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Malformed | Self::UnsupportedAlgorithm | Self::MissingTime(_) => {
                "have the issuer sign JWT access tokens with a private key, and with exp and iat"
            }
            Self::UnknownKey(_) => {
                "check that the client uses this issuer, and that the log has no failure to fetch its keys"
            }
            Self::WrongSignature(_) => "the token was altered or forged; let the client get a new one",
            Self::WrongIssuer { .. } => "compare it with sasl.oauthbearer.expected.issuer",
            Self::WrongAudience { .. } | Self::UnexpectedAudience(_) => {
                "compare it with sasl.oauthbearer.expected.audience"
            }
            Self::MissingAudience(_) => {
                "have the issuer add aud, or leave sasl.oauthbearer.expected.audience unset"
            }
            Self::MissingSubject(_) => "set sasl.oauthbearer.sub.claim.name to the claim that names the user",
            Self::Expired(_) | Self::NotYetValid(_) => "let the client get a new token, and check the clocks",
        }
    }
}

/// A signature algorithm with a public key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Library(Algorithm),
    /// jsonwebtoken lacks it, and so can't even decode the header of such a token.
    Es512,
}

impl Scheme {
    fn from_name(name: &Value) -> Option<Self> {
        match name.as_str()? {
            "ES512" => Some(Self::Es512),
            name => {
                // The token chooses its algorithm. With HMAC, anybody could sign it with the public key.
                let algorithm = name.parse::<Algorithm>().ok()?;
                (algorithm.family() != AlgorithmFamily::Hmac).then_some(Self::Library(algorithm))
            }
        }
    }

    fn verifies(self, key: &DecodingKey, signed: &str, signature: &str) -> bool {
        match self {
            Self::Library(algorithm) => {
                key.family() == algorithm.family()
                    && jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, algorithm)
                        .unwrap_or(false)
            }
            Self::Es512 => {
                let Ok(point) = key.try_get_as_bytes() else { return false };
                let Ok(signature) = BASE64.decode(signature) else { return false };
                let point = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
                key.family() == AlgorithmFamily::Ec && point.verify(signed.as_bytes(), &signature).is_ok()
            }
        }
    }
}

/// The signature keys of a JSON Web Key Set.
#[derive(Default)]
pub struct KeySet(Vec<Key>);

struct Key {
    id: Value,
    /// The only algorithm that it may be used with.
    scheme: Option<Scheme>,
    key: DecodingKey,
}

impl KeySet {
    /// Takes the usable keys of a JWKS document, and skips the rest; `None` if it has none.
    pub fn from_json(document: &Value) -> Option<Self> {
        let keys: Vec<_> = document["keys"].as_array()?.iter().filter_map(Key::from_json).collect();
        (!keys.is_empty()).then_some(Self(keys))
    }

    /// The claims of a token that one of the keys has signed.
    fn verify(&self, token: &str) -> Result<Value, TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        // `crit` names extensions that a reader must understand (RFC 7515), and none is implemented.
        let header =
            decode_json(header).filter(|header| header["crit"].is_null()).ok_or(TokenError::Malformed)?;
        let scheme = Scheme::from_name(&header["alg"]).ok_or(TokenError::UnsupportedAlgorithm)?;

        let id = &header["kid"];
        let candidates = || self.0.iter().filter(|key| id.is_null() || key.id == *id);
        let has_signed = |key: &Key| {
            key.scheme.is_none_or(|only| only == scheme) && scheme.verifies(&key.key, signed, signature)
        };
        if candidates().any(has_signed) {
            decode_json(claims).ok_or(TokenError::Malformed)
        } else if id.is_null() || candidates().next().is_none() {
            Err(TokenError::UnknownKey(id.clone()))
        } else {
            Err(TokenError::WrongSignature(id.clone()))
        }
    }
}

impl Key {
    fn from_json(json: &Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(without_padding(json)?).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let scheme = if json["alg"].is_null() { None } else { Some(Scheme::from_name(&json["alg"])?) };

        let operations = jwk.common.key_operations.unwrap_or_default();
        let may_verify = jwk.common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature)
            && (operations.is_empty() || operations.contains(&KeyOperations::Verify));
        may_verify.then(|| Self { id: json["kid"].clone(), scheme, key })
    }
}

/// A key with its numbers as RFC 7518 has them. Some issuers add '=' or Java's sign byte, or drop leading
/// zeros.
fn without_padding(json: &Value) -> Option<Value> {
    let mut json = json.as_object()?.clone();
    let width: usize = match json.get("crv").and_then(Value::as_str) {
        Some("P-256" | "Ed25519") => 32,
        Some("P-384") => 48,
        Some("P-521") => 66,
        _ => 0,
    };

    for name in ["n", "e", "x", "y"] {
        let Some(Value::String(text)) = json.get_mut(name) else { continue };
        let bytes = BASE64.decode(text.trim_end_matches('=')).ok()?;
        let digits: Vec<u8> = bytes.into_iter().skip_while(|byte| *byte == 0).collect();
        *text = BASE64.encode([vec![0; width.saturating_sub(digits.len())], digits].concat());
    }
    Some(json.into())
}

/// What a token must say.
#[derive(Clone, Debug)]
pub struct Validator {
    /// The exact `iss`.
    pub issuer: String,
    /// `aud` must hold one of these. If there are none, a token must have no audience.
    pub audiences: Vec<String>,
    /// The claim that names the user.
    pub subject_claim: String,
    /// By how many seconds the clocks may differ.
    pub clock_skew: i64,
}

/// What a valid token says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The user's name.
    pub subject: String,
    /// `exp`, in seconds since 1970.
    pub expires: i64,
}

impl Validator {
    /// Checks the signature and the claims at `now`, in seconds since 1970.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn validate(&self, token: &str, keys: &KeySet, now: i64) -> Result<Claims, TokenError> {
        let claims = keys.verify(token)?;
        if claims["iss"] != self.issuer {
            return Err(TokenError::WrongIssuer {
                found: claims["iss"].clone(),
                expected: self.issuer.clone(),
            });
        }
        self.check_audience(&claims["aud"])?;

        let time = |name: &'static str| {
            claims[name].as_f64().map(|seconds| seconds as i64).ok_or(TokenError::MissingTime(name))
        };
        let not_before = if claims["nbf"].is_null() { 0 } else { time("nbf")? };
        let expires = time("exp")?;
        let starts = time("iat")?.max(not_before);
        if now.saturating_sub(expires) >= self.clock_skew {
            return Err(TokenError::Expired(now.saturating_sub(expires)));
        }
        if starts.saturating_sub(now) > self.clock_skew {
            return Err(TokenError::NotYetValid(starts.saturating_sub(now)));
        }

        let subject = claims[&self.subject_claim].as_str().filter(|subject| !subject.trim().is_empty());
        let subject = subject.ok_or_else(|| TokenError::MissingSubject(self.subject_claim.clone()))?;
        Ok(Claims { subject: subject.to_owned(), expires })
    }

    /// A token that names its audience is valid for no other (RFC 7519, 4.1.3), even if this server expects
    /// none.
    fn check_audience(&self, claim: &Value) -> Result<(), TokenError> {
        let found = match claim {
            Value::Null => &[],
            Value::Array(all) => all.as_slice(),
            one => std::slice::from_ref(one),
        };
        match (found, &self.audiences[..]) {
            ([], []) => Ok(()),
            ([], ours) => Err(TokenError::MissingAudience(ours.to_vec())),
            (_, []) => Err(TokenError::UnexpectedAudience(claim.clone())),
            (_, ours) if found.iter().any(|one| ours.iter().any(|our| one == our)) => Ok(()),
            (_, ours) => Err(TokenError::WrongAudience { found: claim.clone(), expected: ours.to_vec() }),
        }
    }
}

fn decode_json(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn signer(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    fn jwk() -> Value {
        json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": BASE64.encode(signer(1).public_key())})
    }

    fn unsigned(header: Value, claim: &str, value: Value) -> String {
        let mut claims = json!({"iss": "i", "aud": "kafka", "sub": "ann", "iat": 900, "exp": 1100});
        claims[claim] = value;
        [header, claims].map(|part| BASE64.encode(part.to_string())).join(".")
    }

    fn signed(seed: u8, header: Value, claim: &str, value: Value) -> String {
        let text = unsigned(header, claim, value);
        format!("{text}.{}", BASE64.encode(signer(seed).sign(text.as_bytes())))
    }

    fn validate(token: &str, key: Value, audiences: &[&str]) -> Result<Claims, TokenError> {
        let keys = json!({"keys": [{"kty": "new"}, {"kty": "oct", "k": jwk()["x"]}, key]});
        let validator = Validator {
            issuer: "i".into(),
            audiences: audiences.iter().map(ToString::to_string).collect(),
            subject_claim: "sub".into(),
            clock_skew: 30,
        };
        validator.validate(token, &KeySet::from_json(&keys).unwrap(), 1000)
    }

    #[test]
    fn every_claim_is_checked() {
        let with =
            |claim, value| validate(&signed(1, json!({"alg": "EdDSA"}), claim, value), jwk(), &["kafka"]);
        for (claim, good, bad) in [
            ("iss", json!("i"), json!("i/")),
            ("aud", json!(["account", "kafka"]), json!(["account"])),
            ("exp", json!(971.5), json!(970)),
            ("iat", json!(1030), json!(1031)),
            ("nbf", json!(1030), json!(1e300)),
            ("nbf", json!(0), json!("2000")),
            ("sub", json!("ann"), json!(" ")),
        ] {
            assert_eq!(with(claim, good).unwrap().subject, "ann");
            assert!(with(claim, bad).is_err(), "{claim}");
            assert_eq!(with(claim, Value::Null).is_ok(), claim == "nbf");
        }
    }

    #[test]
    fn without_an_expected_audience_only_tokens_without_one_pass() {
        let with = |audience| validate(&signed(1, json!({"alg": "EdDSA"}), "aud", audience), jwk(), &[]);
        assert!(with(Value::Null).is_ok() && with(json!([])).is_ok());
        assert_eq!(with(json!("shop")), Err(TokenError::UnexpectedAudience(json!("shop"))));
    }

    #[test]
    fn only_the_issuers_key_and_algorithm_count() {
        for (seed, header, expected) in [
            (2, json!({"alg": "EdDSA"}), TokenError::UnknownKey(Value::Null)),
            (1, json!({"alg": "EdDSA", "kid": "other"}), TokenError::UnknownKey(json!("other"))),
            (2, json!({"alg": "EdDSA", "kid": "k"}), TokenError::WrongSignature(json!("k"))),
            (1, json!({"alg": "RS256", "kid": "k"}), TokenError::WrongSignature(json!("k"))),
            (1, json!({"alg": "ES512", "kid": "k"}), TokenError::WrongSignature(json!("k"))),
            (1, json!({"alg": "none"}), TokenError::UnsupportedAlgorithm),
            (1, json!({"alg": "HS256"}), TokenError::UnsupportedAlgorithm),
            (1, json!({"alg": "EdDSA", "crit": ["b64"]}), TokenError::Malformed),
        ] {
            assert_eq!(
                validate(&signed(seed, header, "sub", json!("ann")), jwk(), &["kafka"]),
                Err(expected)
            );
        }
    }

    #[test]
    fn es512_is_verified_however_the_coordinates_are_padded() {
        let key = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(66);
        let x = BASE64.encode([&[0], x].concat()) + "==";
        let y = BASE64.encode(y.trim_prefix(&[0]));
        let jwk = json!({"kty": "EC", "crv": "P-521", "alg": "ES512", "x": x, "y": y});
        let [ann, bob] = ["ann", "bob"].map(|user| unsigned(json!({"alg": "ES512"}), "sub", json!(user)));
        let signature = BASE64.encode(key.sign(&SystemRandom::new(), ann.as_bytes()).unwrap());
        assert_eq!(validate(&format!("{ann}.{signature}"), jwk.clone(), &["kafka"]).unwrap().subject, "ann");
        assert!(validate(&format!("{bob}.{signature}"), jwk, &["kafka"]).is_err());
    }

    #[test]
    fn keys_for_other_purposes_are_not_usable() {
        for (name, value, is_usable) in [
            ("key_ops", json!(["verify"]), true),
            ("key_ops", json!(["encrypt"]), false),
            ("use", json!("sig"), true),
            ("use", json!("enc"), false),
            ("alg", json!("ECDH-ES"), false),
        ] {
            let mut key = jwk();
            key[name] = value;
            assert_eq!(KeySet::from_json(&json!({"keys": [key]})).is_some(), is_usable, "{key}");
        }
    }
}
