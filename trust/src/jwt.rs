//! Validates a JSON Web Token against an issuer's public keys. Pure: the caller supplies the keys and the time.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

/// Why a token is rejected. The text is for the server's log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It may be valid under keys that the issuer has published since.
    #[error("none of the issuer's known keys has signed the token")]
    UnknownKey,
    /// It is invalid under any keys.
    #[error("the token {0}")]
    Invalid(String),
}

/// The signature keys of a JSON Web Key Set.
#[derive(Default)]
pub struct KeySet(Vec<Key>);

struct Key {
    id: Value,
    algorithm: Value,
    family: AlgorithmFamily,
    key: DecodingKey,
}

impl KeySet {
    /// Takes the usable keys of a JWKS document, and skips the rest; `None` if it isn't one.
    pub fn from_json(document: &Value) -> Option<Self> {
        Some(Self(document["keys"].as_array()?.iter().filter_map(Key::from_json).collect()))
    }

    /// The claims of a token that one of the keys has signed.
    fn verify(&self, token: &str) -> Result<Value, TokenError> {
        let malformed = || invalid("is not a signed JWT");
        let (signed, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or_else(malformed)?;
        let header = decode_json(header).filter(|header| header["crit"].is_null()).ok_or_else(malformed)?;
        let algorithm = header["alg"].as_str().and_then(|name| name.parse::<Algorithm>().ok());
        let algorithm = algorithm
            .filter(|algorithm| algorithm.family() != AlgorithmFamily::Hmac)
            .ok_or_else(|| invalid("is not signed with RS*, PS*, ES256, ES384 or EdDSA"))?;
        let has_signed = |key: &Key| {
            key.family == algorithm.family()
                && (header["kid"].is_null() || key.id == header["kid"])
                && (key.algorithm.is_null() || key.algorithm == header["alg"])
                && jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.key, algorithm)
                    .unwrap_or(false)
        };
        if !self.0.iter().any(has_signed) {
            return Err(TokenError::UnknownKey);
        }
        decode_json(claims).ok_or_else(malformed)
    }
}

impl Key {
    fn from_json(jwk: &Value) -> Option<Self> {
        // Some issuers pad their numbers, with '=' or with Java's sign byte.
        let part = |name: &str| Some(jwk[name].as_str()?.trim_end_matches('='));
        let number = |name| -> Option<Vec<u8>> {
            Some(BASE64.decode(part(name)?).ok()?.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let (family, key) = match part("kty").filter(|_| part("use").is_none_or(|usage| usage == "sig"))? {
            "RSA" => {
                (AlgorithmFamily::Rsa, DecodingKey::from_rsa_raw_components(&number("n")?, &number("e")?))
            }
            "EC" => (AlgorithmFamily::Ec, DecodingKey::from_ec_components(part("x")?, part("y")?).ok()?),
            "OKP" => (AlgorithmFamily::Ed, DecodingKey::from_ed_components(part("x")?).ok()?),
            _ => return None,
        };
        Some(Self { id: jwk["kid"].clone(), algorithm: jwk["alg"].clone(), family, key })
    }
}

/// What a token must say.
#[derive(Clone, Debug)]
pub struct Validator {
    /// The exact `iss`.
    pub issuer: String,
    /// `aud` must hold one of these.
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
        let (issuer, audience) = (&claims["iss"], &claims["aud"]);
        if *issuer != self.issuer {
            return Err(invalid(format!("has the issuer {issuer}, expected is {:?}", self.issuer)));
        }
        let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        if !audiences.iter().any(|audience| self.audiences.iter().any(|ours| audience == ours)) {
            return Err(invalid(format!(
                "has the audience {audience}, expected is one of {:?}",
                self.audiences
            )));
        }
        let missing = |name: &str| invalid(format!("has no claim '{name}'"));
        let time =
            |name: &str| claims[name].as_f64().map(|seconds| seconds as i64).ok_or_else(|| missing(name));
        let (expires, starts) = (time("exp")?, time("iat")?.max(time("nbf").unwrap_or(0)));
        if now.saturating_sub(expires) >= self.clock_skew {
            return Err(invalid(format!("expired {} s ago", now.saturating_sub(expires))));
        }
        if starts.saturating_sub(now) > self.clock_skew {
            return Err(invalid(format!("is valid only in {} s", starts.saturating_sub(now))));
        }
        let subject = claims[&self.subject_claim].as_str().filter(|subject| !subject.trim().is_empty());
        Ok(Claims { subject: subject.ok_or_else(|| missing(&self.subject_claim))?.to_owned(), expires })
    }
}

fn invalid(why: impl Into<String>) -> TokenError {
    TokenError::Invalid(why.into())
}

fn decode_json(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn validate(signer: u8, algorithm: &str, claim: &str, value: Value) -> Result<Claims, TokenError> {
        let key = |seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let public = BASE64.encode(key(1).public_key());
        let keys =
            json!({"keys": [{"kty": "new"}, {"kty": "oct", "k": public}, {"kty": "OKP", "x": public}]});
        let mut claims = json!({"iss": "i", "aud": "kafka", "sub": "ann", "iat": 900, "exp": 1100});
        claims[claim] = value;
        let signed =
            [json!({"alg": algorithm}), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let token = format!("{signed}.{}", BASE64.encode(key(signer).sign(signed.as_bytes())));
        let validator = Validator {
            issuer: "i".into(),
            audiences: vec!["kafka".into()],
            subject_claim: "sub".into(),
            clock_skew: 30,
        };
        validator.validate(&token, &KeySet::from_json(&keys).unwrap(), 1000)
    }

    #[test]
    fn every_claim_is_checked() {
        for (claim, good, bad) in [
            ("iss", json!("i"), json!("i/")),
            ("aud", json!(["account", "kafka"]), json!(["account"])),
            ("exp", json!(971.5), json!(970)),
            ("iat", json!(1030), json!(1031)),
            ("nbf", json!(1030), json!(1e300)),
            ("sub", json!("ann"), json!(" ")),
        ] {
            assert_eq!(validate(1, "EdDSA", claim, good).unwrap().subject, "ann");
            assert!(validate(1, "EdDSA", claim, bad).is_err(), "{claim}");
            assert_eq!(validate(1, "EdDSA", claim, Value::Null).is_ok(), claim == "nbf");
        }
    }

    #[test]
    fn only_the_issuers_key_and_algorithm_count() {
        for (signer, algorithm) in [(2, "EdDSA"), (1, "none"), (1, "HS256"), (1, "RS256")] {
            assert!(validate(signer, algorithm, "sub", json!("ann")).is_err(), "{algorithm}");
        }
    }
}
