//! The paths of the repository and of the third-party programs that are fetched into the build directory.

use std::path::{Path, PathBuf};

use crate::skip;
use crate::skip::needs_peer;

/// The repository's root directory.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tests/harness has a root").to_owned()
}

/// The path of something in `target/peers`, which need not exist.
pub fn peer_path(name: impl AsRef<Path>) -> PathBuf {
    needs_peer(&name.as_ref().display());
    let under = |target: &Path| root().join(target).join("peers").join(&name);
    // `tests/setup` obeys `CARGO_TARGET_DIR`, and `benches/peers/fetch` does not.
    let configured = std::env::var_os("CARGO_TARGET_DIR").map(|target| under(target.as_ref()));
    configured.filter(|path| path.exists()).unwrap_or_else(|| under("target".as_ref()))
}

/// The path of something that `tests/setup` fetches. If it is missing, the test is skipped.
pub fn fetched(name: &str) -> Option<PathBuf> {
    let path = peer_path(name);
    if !path.exists() {
        skip!("no {name} (make setup or make interop fetches it)");
        return None;
    }
    Some(path)
}

/// The Python that has the clients. If it is missing, the test is skipped.
pub fn python() -> Option<PathBuf> {
    // A failed `pip install` leaves the interpreter without them.
    fetched("python/.complete").map(|marker| marker.with_file_name("bin/python"))
}
