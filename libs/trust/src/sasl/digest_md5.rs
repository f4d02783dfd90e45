//! The server's side of DIGEST-MD5 (RFC 2831), as ZooKeeper uses it: one realm, and authentication only.

use std::collections::BTreeMap;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use md5::{Digest, Md5};

/// The realm of every ZooKeeper server.
pub const REALM: &str = "zk-sasl-md5";
/// The RFC's limit.
const RESPONSE_BYTES_MAX: usize = 4096;

/// What a server stores instead of a password. It is enough to log in with, so it must stay secret.
pub fn password_hash(user: &str, realm: &str, password: &str) -> [u8; 16] {
    // Each part is hashed as Latin-1 if it can be.
    let encode = |text: &str| {
        let latin1: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
        latin1.unwrap_or_else(|_| text.into())
    };
    Md5::digest([user, realm, password].map(encode).join(&b':')).into()
}

/// The server's first message.
pub fn challenge(nonce: &str) -> String {
    format!(r#"realm="{REALM}",nonce="{nonce}",qop="auth",charset=utf-8,algorithm=md5-sess"#)
}

/// A client's response to the challenge.
#[derive(Debug)]
pub struct Response(BTreeMap<String, String>);

impl Response {
    /// Reads `name=value,name="value",…`; `None` if it is malformed or repeats a name.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= RESPONSE_BYTES_MAX)?;
        let mut fields = BTreeMap::new();
        let mut field = String::new();
        let mut is_quoted = false;
        let mut characters = text.chars().chain([',']);
        while let Some(character) = characters.next() {
            match character {
                '"' => is_quoted = !is_quoted,
                '\\' if is_quoted => field.push(characters.next()?),
                _ if is_quoted => field.push(character),
                ',' if !field.is_empty() => {
                    let (name, value) = field.split_once('=')?;
                    if fields.insert(name.to_ascii_lowercase(), value.to_owned()).is_some() {
                        return None;
                    }
                    field.clear();
                }
                ',' | ' ' | '\t' | '\r' | '\n' => {}
                _ => field.push(character),
            }
        }

        (!is_quoted).then_some(Self(fields))
    }

    /// The user that the client claims to be.
    pub fn user(&self) -> &str {
        self.field("username")
    }

    /// The server's last message, if the response proves the password for this nonce.
    pub fn verify(&self, nonce: &str, password_hash: &[u8; 16]) -> Option<String> {
        let client_nonce = self.field("cnonce");
        let uri = self.field("digest-uri");
        let session = match self.field("authzid") {
            "" => format!(":{nonce}:{client_nonce}"),
            user if user == self.user() => format!(":{nonce}:{client_nonce}:{user}"),
            _ => return None,
        };

        // The proof is computed from our own nonce, count and qop. A response that was made for others fails
        // the comparison, so those fields need no check.
        let key = hex_md5(&[password_hash, session.as_bytes()].concat());
        let proof = |method: &str| {
            let target = hex_md5(format!("{method}:{uri}").as_bytes());
            hex_md5(format!("{key}:{nonce}:00000001:{client_nonce}:auth:{target}").as_bytes())
        };

        verify_slices_are_equal(proof("AUTHENTICATE").as_bytes(), self.field("response").as_bytes()).ok()?;
        Some(format!("rspauth={}", proof("")))
    }

    fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

fn hex_md5(bytes: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(bytes).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_2831_holds_for_its_nonce_and_password_only() {
        let response = Response::parse(
            br#"charset=utf-8,username="chris",realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",nc=00000001,
            cnonce="OA6MHXh6VqTrRk",digest-uri="imap/elwood.innosoft.com",response=d388dad90d4bbd760a152321f2143af7,qop=auth"#,
        )
        .unwrap();
        let verify = |nonce, password| {
            response.verify(nonce, &password_hash("chris", "elwood.innosoft.com", password))
        };
        assert_eq!(verify("OA6MG9tEQGm2hh", "secret").unwrap(), "rspauth=ea40f60335c427b5527b84dbabcdfffd");
        assert_eq!((verify("OA6MG9tEQGm2hh", "other"), verify("other", "secret")), (None, None));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_text_proves_nothing(text in r#"(username|response|authzid|[=,"\\ é]){0,20}"#) {
            assert!(Response::parse(text.as_bytes()).and_then(|response| response.verify("n", &[0; 16])).is_none());
        }
    }
}
