//! The value of `sasl.jaas.config`: `CLASS required name="value" ...;` (P).
//!
//! Errors never quote the text, since a misplaced quote turns part of a password into a name.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use crate::password::Password;

const CONTROL_FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];
const QUOTING: &str =
    r#"put each value in double quotes; in a properties file, write " as \\" and \ as \\\\"#;

/// One login module with its options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoginModule {
    /// The Java class.
    pub class: String,
    /// The options by name.
    pub options: BTreeMap<String, Password>,
}

/// Parses one login module. Unlike Java, it accepts a missing final semicolon.
///
/// # Errors
/// A sentence about what is malformed.
pub fn parse(text: &str) -> Result<LoginModule, String> {
    let mut scanner = Scanner(text.chars().peekable());
    let class = scanner.token(&['=', ';'])?;
    if !CONTROL_FLAGS.contains(&scanner.token(&['=', ';'])?.to_lowercase().as_str()) {
        return Err("it must begin with a login module's class and the word `required`".to_owned());
    }
    let mut options = BTreeMap::new();
    while !scanner.accept(';') && scanner.peek().is_some() {
        let name = scanner.token(&['=', ';'])?;
        if name.is_empty() || !scanner.accept('=') {
            return Err(format!("option {} is not NAME=\"VALUE\": {QUOTING}", options.len() + 1));
        }
        options.insert(name, scanner.token(&[';'])?.into());
    }
    match scanner.peek() {
        None => Ok(LoginModule { class, options }),
        Some(_) => Err(format!("text follows the final semicolon: {QUOTING}")),
    }
}

/// `value` in quotes, as [`parse`] and Java read it.
pub fn quote(value: &str) -> String {
    let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r");
    format!("\"{escaped}\"")
}

struct Scanner<'a>(Peekable<Chars<'a>>);

impl Scanner<'_> {
    /// The next character that is not white space.
    fn peek(&mut self) -> Option<char> {
        while self.0.next_if(|next| next.is_whitespace()).is_some() {}
        self.0.peek().copied()
    }

    fn accept(&mut self, expected: char) -> bool {
        self.peek();
        self.0.next_if_eq(&expected).is_some()
    }

    /// A quoted string, or a word up to white space or one of `ends`.
    fn token(&mut self, ends: &[char]) -> Result<String, String> {
        match self.peek() {
            Some(quote @ ('"' | '\'')) => {
                self.quoted(quote).ok_or_else(|| format!("a quote is not closed: {QUOTING}"))
            }
            Some('“' | '”' | '„' | '‘' | '’') => {
                Err("it has typographic quotes: replace them by \"".to_owned())
            }
            _ => {
                let in_word = |next: &char| !next.is_whitespace() && !ends.contains(next);
                Ok(std::iter::from_fn(|| self.0.next_if(in_word)).collect())
            }
        }
    }

    fn quoted(&mut self, quote: char) -> Option<String> {
        self.0.next();
        let mut text = String::new();
        loop {
            text.push(match self.0.next()? {
                '\\' => match self.0.next()? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    escaped => escaped,
                },
                end if end == quote => return Some(text),
                other => other,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_quoted_value_is_read_back(value in r#"[a-z\\"';=, \n\rü]*"#) {
            let module = parse(&format!("a.B required password={};", quote(&value))).expect("valid");
            assert_eq!(module.options["password"].expose(), value);
        }
    }

    #[test]
    fn values_may_be_bare_or_in_single_quotes() {
        let module = parse(" a.B REQUIRED\n username = a@b-c password='x;y'").expect("valid");
        assert_eq!(module.options["username"].expose(), "a@b-c");
        assert_eq!(module.options["password"].expose(), "x;y");
    }

    #[test]
    fn errors_do_not_show_the_password() {
        for value in [r#""a"hunter2";"#, "a;hunter2;", "\"hunter2;", "“hunter2”;"] {
            let error = parse(&format!("a.B required password={value}")).expect_err(value);
            assert!(error.contains("quote") && !error.contains("hunter2"), "{error}");
        }
    }
}
