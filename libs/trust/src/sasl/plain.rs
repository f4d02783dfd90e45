//! PLAIN (RFC 4616): one message with a user name and a password.

use super::{SaslError, text};

/// What the client sent.
pub struct Login<'a> {
    /// The user name.
    pub user: &'a str,
    /// The password.
    pub password: &'a str,
}

/// The client's message.
pub fn message(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

/// Reads the client's message.
///
/// # Errors
/// When a part is missing, or the client requests to act as another user.
pub fn parse(message: &[u8]) -> Result<Login<'_>, SaslError> {
    match text(message)?.splitn(4, '\0').collect::<Vec<_>>()[..] {
        [_, "", _] => Err(SaslError::Malformed("user name")),
        [_, _, ""] => Err(SaslError::Malformed("password")),
        [id, user, password] if id.is_empty() || id == user => Ok(Login { user, password }),
        [_, _, _] => Err(SaslError::OtherUser),
        _ => Err(SaslError::Malformed("user name and password")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_acts_only_as_itself() {
        assert_eq!(parse(&message("ann", "pä ss")).unwrap().password, "pä ss");
        assert_eq!(parse(b"ann\0ann\0x").unwrap().user, "ann");
        for bad in [&b"root\0ann\0x"[..], b"\0ann\0", b"\0\0x", b"ann\0x", b"\0ann\0x\0", b"\0\xff\0x"] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }
}
