//! What remains of `Security` without the feature `security`, so that all constructors keep their signatures.

/// Neither TLS nor a login. The feature `security` adds them.
#[derive(Clone, Debug, Default)]
pub struct Security(());

impl Security {
    /// No TLS and no login.
    pub fn plaintext() -> Self {
        Self(())
    }
}
