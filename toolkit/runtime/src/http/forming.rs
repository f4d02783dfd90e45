//! What `/readyz` says while a new cluster forms. Servers send it, and `loggos doctor` recognises it.

/// Why a server is not ready while it waits for the others of a new cluster.
pub const FORMING: &str = "the coordination servers (--servers, --join) haven't formed a cluster yet";

/// Whether a body of `/readyz` has [`FORMING`], as a server of any version words it.
pub fn is_forming(body: &str) -> bool {
    body.contains("haven't formed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentence_of_every_release_is_recognised() {
        assert!(is_forming(FORMING));
        for noun in ["a cell", "an ensemble", "a cluster"] {
            let released = format!("the coordination servers (--servers, --join) haven't formed {noun} yet");
            assert!(is_forming(&released), "{released}");
        }

        assert!(!is_forming("the coordination server knows no leader"));
    }
}
