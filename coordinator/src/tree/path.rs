//! Validates and splits paths, as ZooKeeper 3.9's `PathUtils` does.

pub(super) fn is_valid(path: &str) -> bool {
    if path == "/" {
        return true;
    }
    let Some(rest) = path.strip_prefix('/') else { return false };
    let is_name = |part: &[u8]| !matches!(part, b"" | b"." | b"..");
    // Fast path: a path of only printable ASCII, as nearly all are, needs no UTF-8 decoding to check its
    // characters.
    let is_printable = rest.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    (is_printable || rest.chars().all(is_allowed)) && rest.as_bytes().split(|byte| *byte == b'/').all(is_name)
}

/// Whether ZooKeeper allows this character in a path. It forbids control characters, the private use area,
/// and everything from U+FFF0 on, which includes all characters that Java stores as surrogate pairs.
const fn is_allowed(c: char) -> bool {
    !matches!(c as u32, 0..=0x1f | 0x7f..=0x9f | 0xd800..=0xf8ff | 0xfff0..)
}

/// The parent's path and the node's name; `None` for the root, or without a slash.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    let (parent, name) = path.rsplit_once('/')?;
    if path == "/" {
        return None;
    }
    Some((if parent.is_empty() { "/" } else { parent }, name))
}

pub(super) fn join(parent: &str, name: &str) -> String {
    if parent == "/" { format!("/{name}") } else { format!("{parent}/{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_a_path() {
        for good in ["/", "/a", "/a/b.c", "/a/...", "/ä/日本"] {
            assert!(is_valid(good), "{good}");
        }
        for bad in ["", "a", "/a/", "//", "/a//b", "/./a", "/a/..", "/a\u{0}", "/a\u{9f}", "/\u{e000}", "/😀"]
        {
            assert!(!is_valid(bad), "{bad:?}");
        }
    }

    #[test]
    fn parents() {
        assert_eq!(split("/"), None);
        assert_eq!(split("/a"), Some(("/", "a")));
        assert_eq!(split("/a/b"), Some(("/a", "b")));
        assert_eq!(join("/", "a"), "/a");
    }
}
