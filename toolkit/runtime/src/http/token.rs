//! The token by which a command proves to the HTTP port that it can read the server's data directory. The
//! cluster secret proves that too, but a cluster on loopback has none.

use std::path::Path;

use loggos_trust::password::Password;

use crate::data_dir::spend_reserves_on;
use crate::private_file::write_private;

/// The header that carries the token.
pub const HEADER: &str = "loggos-token";
const FILE: &str = "http-token";

/// The token of the server that has this data directory, if the caller may read it.
pub fn read(data_dir: &Path) -> Option<Password> {
    let token = Password::from(std::fs::read_to_string(data_dir.join(FILE)).ok()?);
    let text = token.expose();
    let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_valid.then_some(token)
}

/// A server's own token, which its first start creates. `None` if that fails, since a server must start on a
/// full disk.
pub fn read_or_create(data_dir: &Path) -> Option<Password> {
    if let Some(token) = read(data_dir) {
        return Some(token);
    }

    let token = Password::generate();
    let write = || write_private(&data_dir.join(FILE), token.expose().as_bytes());
    if let Err(error) = spend_reserves_on(data_dir, write) {
        tracing::warn!(%error, "can't write {FILE} in the data directory; retrying at the next start");
        return None;
    }
    Some(token)
}
