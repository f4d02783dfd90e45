//! Whether a pattern of `patternProperties` matches a name.

use std::sync::OnceLock;

use regex::bytes::{Regex, RegexBuilder};

/// The patterns of one schema that are evaluated, and the memory of each.
pub const PATTERNS_MAX: usize = 100;
pub const PATTERN_BYTES: usize = 32 << 10;
/// ECMAScript and the library read these differently.
const DIALECT: [&str; 13] =
    ["[[", "[:", "[]", "[^]", "&&", "--", "~~", r"\<", r"\>", r"\A", r"\z", r"\a", "(?i"];

/// A pattern's regular expression, which is compiled at its first use.
#[derive(Debug, Default)]
pub struct Matcher(OnceLock<Option<Regex>>);

impl Matcher {
    /// `None` if it is not known. Dialects agree only on ASCII.
    pub fn matches(&self, pattern: &str, name: &str) -> Option<bool> {
        let is_simple =
            |text: &str| text.len() <= 256 && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let regex = self.0.get_or_init(|| {
            let is_portable = is_simple(pattern) && !DIALECT.iter().any(|part| pattern.contains(part));
            if !is_portable {
                return None;
            }
            RegexBuilder::new(pattern)
                .unicode(false)
                .size_limit(PATTERN_BYTES / 2)
                .dfa_size_limit(PATTERN_BYTES / 2)
                .build()
                .ok()
        });

        let regex = regex.as_ref()?;
        if is_simple(name) { Some(regex.is_match(name.as_bytes())) } else { None }
    }
}

/// False only if the pattern is anchored and begins with other letters.
pub fn may_match(pattern: &str, name: &str) -> bool {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else { return true };
    let len = rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte)).count();
    let is_last_optional = rest[len..].starts_with(['?', '*', '{']);
    name.starts_with(&rest[..len.saturating_sub(is_last_optional.into())])
}
