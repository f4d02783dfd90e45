//! As much of URIs and JSON pointers as `$ref` needs.

/// Resolves `relative` against `base`. Neither has a fragment, and the base may itself be relative, which
/// no resolver by RFC 3986 allows.
pub fn join(base: &str, relative: &str) -> String {
    let has_scheme = relative.split('/').next().is_some_and(|first| first.contains(':'));
    if has_scheme {
        return relative.to_owned();
    }
    if relative.is_empty() {
        return base.to_owned();
    }

    let host = base.find("://").map(|at| at + 3);
    let (origin, path) =
        base.split_at(host.map_or(0, |at| base[at..].find('/').map_or(base.len(), |end| at + end)));

    let mut segments: Vec<_> = if relative.starts_with('/') { Vec::new() } else { path.split('/').collect() };
    segments.pop();
    for segment in relative.split('/') {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    segments.retain(|segment| !segment.is_empty());

    let before = if origin.is_empty() { "" } else { "/" };
    let after = if relative.ends_with('/') { "/" } else { "" };
    format!("{origin}{before}{}{after}", segments.join("/"))
}

/// The steps of a fragment that is a JSON pointer.
pub fn pointer(fragment: &str) -> Option<Vec<String>> {
    let text = percent_encoding::percent_decode_str(fragment).decode_utf8().ok()?;
    let mut steps = text.split('/');
    if steps.next() != Some("") {
        return None;
    }
    Some(steps.map(|step| step.replace("~1", "/").replace("~0", "~")).collect())
}
