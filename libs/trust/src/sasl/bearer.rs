//! OAUTHBEARER (RFC 7628): one message with a token. A server that rejects it responds with JSON, and fails
//! the exchange once the client has acknowledged that.

use super::{SaslError, split_header, text};

/// The server's response to a token that it rejects.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;
/// The client's response to a rejection.
pub const ACKNOWLEDGE: &[u8] = b"\x01";

/// What the client sent. Extensions are ignored.
pub struct Login<'a> {
    /// The user that the client claims to be, which the token must confirm.
    pub user: Option<String>,
    /// The token.
    pub token: &'a str,
}

/// The client's message.
pub fn message(token: &str, extensions: &[(String, String)]) -> Vec<u8> {
    let extensions: Vec<_> = extensions.iter().map(|(key, value)| format!("{key}={value}\x01")).collect();
    format!("n,,\x01auth=Bearer {token}\x01{}\x01", extensions.concat()).into_bytes()
}

/// Reads the client's message.
///
/// # Errors
/// When it lacks a separator, or does not hold exactly one bearer token.
pub fn parse(message: &[u8]) -> Result<Login<'_>, SaslError> {
    let (user, pairs) = split_header(text(message)?)?;
    let pairs = pairs.strip_circumfix('\x01', "\x01\x01");
    let pairs = pairs.ok_or(SaslError::Malformed("separator"))?.split('\x01');
    let mut values = pairs.filter_map(|pair| pair.strip_prefix("auth="));
    match (values.next().and_then(|value| value.split_once(' ')), values.next()) {
        (Some((scheme, token)), None) if scheme.eq_ignore_ascii_case("bearer") => {
            Ok(Login { user, token: token.trim() })
        }
        _ => Err(SaslError::Malformed("bearer token")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_found_among_extensions() {
        assert_eq!(parse(&message("a.b.c", &[("pool".into(), "1".into())])).unwrap().token, "a.b.c");
        let login = parse(b"n,a=ann,\x01host=h\x01auth=bearer t\x01\x01").unwrap();
        assert_eq!((login.user.as_deref(), login.token), (Some("ann"), "t"));
    }

    #[test]
    fn a_message_needs_its_separators_and_one_token() {
        for pairs in [
            "|auth=Basic t||",
            "auth=Bearer t||",
            "|auth=Bearer t|",
            "|auth=Bearer t",
            "|auth=Bearer t|auth=Bearer u||",
        ] {
            assert!(parse(format!("n,,{pairs}").replace('|', "\x01").as_bytes()).is_err(), "{pairs}");
        }
    }
}
