//! The value of `sasl.jaas.config`: `CLASS required name="value" ...;`, with Java's comments. Pure.
//!
//! Errors never quote the text, since a misplaced quote turns part of a password into a name.

use std::collections::BTreeMap;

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

/// What is malformed in a login module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum JaasError {
    #[error("it must begin with a login module's class and the word `required`")]
    NoModule,
    #[error("option {0} is not NAME=\"VALUE\": {QUOTING}")]
    MalformedOption(usize),
    #[error("text follows the final semicolon: {QUOTING}")]
    TrailingText,
    #[error("a quote is not closed: {QUOTING}")]
    OpenQuote,
    #[error("it has typographic quotes: replace them by \"")]
    TypographicQuotes,
    #[error("a comment that begins with /* is not closed")]
    OpenComment,
    #[error("# begins no comment: write //")]
    HashComment,
    #[error("a value without quotes has // or /*, which Java takes for a comment: {QUOTING}")]
    CommentInValue,
}

/// Parses one login module. Unlike Java, it accepts a missing final semicolon, and paths without quotes.
///
/// # Errors
/// What is malformed.
pub fn parse(text: &str) -> Result<LoginModule, JaasError> {
    let mut scanner = Scanner(text);
    let class = scanner.name()?;
    if !CONTROL_FLAGS.contains(&scanner.name()?.to_lowercase().as_str()) {
        return Err(JaasError::NoModule);
    }

    let mut options = BTreeMap::new();
    while !scanner.accept(';')? && !scanner.0.is_empty() {
        let name = scanner.name()?;
        if name.is_empty() || !scanner.accept('=')? {
            return Err(JaasError::MalformedOption(options.len() + 1));
        }
        options.insert(name, scanner.value()?.into());
    }

    scanner.skip_comments()?;
    if scanner.0.is_empty() { Ok(LoginModule { class, options }) } else { Err(JaasError::TrailingText) }
}

/// `value` in quotes, as [`parse`] and Java read it.
pub fn quote(value: &str) -> String {
    let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n").replace('\r', r"\r");
    format!("\"{escaped}\"")
}

/// The text that is not yet read.
struct Scanner<'a>(&'a str);

impl Scanner<'_> {
    /// Skips white space and comments. For Java's tokenizer, one slash is enough to comment out the rest of a
    /// line.
    fn skip_comments(&mut self) -> Result<(), JaasError> {
        loop {
            self.0 = self.0.trim_start();
            self.0 = match self.0.strip_prefix("/*") {
                Some(comment) => comment.split_once("*/").ok_or(JaasError::OpenComment)?.1,
                None if self.0.starts_with('/') => {
                    self.0.split_once(['\n', '\r']).map_or("", |(_, rest)| rest)
                }
                None => return Ok(()),
            };
        }
    }

    fn accept(&mut self, expected: char) -> Result<bool, JaasError> {
        self.skip_comments()?;
        let Some(rest) = self.0.strip_prefix(expected) else { return Ok(false) };
        self.0 = rest;
        Ok(true)
    }

    fn name(&mut self) -> Result<String, JaasError> {
        self.skip_comments()?;
        // Taken as a name, it would leave the other options of its line in force.
        if self.0.starts_with('#') {
            return Err(JaasError::HashComment);
        }
        self.token(self.word_length(&['=', ';', '/']))
    }

    fn value(&mut self) -> Result<String, JaasError> {
        self.0 = self.0.trim_start();
        // A value may be a path, so a comment before it must begin with `/*`, or with `//` and white space.
        if self.0.starts_with("/*") || self.comment_in_word() == Some(0) && self.word_length(&[]) == 2 {
            self.skip_comments()?;
        }

        let length = self.word_length(&[';']);
        match self.comment_in_word().filter(|start| *start < length && !self.0.starts_with(['"', '\''])) {
            None => self.token(length),
            // The comment's marker ends the word, as in `name=value// note`.
            Some(start) if start > 0 && start + 2 == self.word_length(&[]) => self.token(start),
            // Guessing would either shorten a password or leave a commented-out user in force.
            Some(_) => Err(JaasError::CommentInValue),
        }
    }

    /// The bytes up to white space or one of `ends`.
    fn word_length(&self, ends: &[char]) -> usize {
        self.0.find(|next: char| next.is_whitespace() || ends.contains(&next)).unwrap_or(self.0.len())
    }

    fn comment_in_word(&self) -> Option<usize> {
        let word = &self.0[..self.word_length(&[])];
        word.find("//").into_iter().chain(word.find("/*")).min()
    }

    /// A quoted string, or else a word of this length.
    fn token(&mut self, length: usize) -> Result<String, JaasError> {
        match self.0.chars().next() {
            Some(quote @ ('"' | '\'')) => self.quoted(quote).ok_or(JaasError::OpenQuote),
            Some('“' | '”' | '„' | '‘' | '’') => Err(JaasError::TypographicQuotes),
            _ => {
                let (word, rest) = self.0.split_at(length);
                self.0 = rest;
                Ok(word.to_owned())
            }
        }
    }

    fn quoted(&mut self, quote: char) -> Option<String> {
        let mut rest = self.0[1..].chars();
        let mut text = String::new();
        loop {
            text.push(match rest.next()? {
                '\\' => match rest.next()? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    escaped => escaped,
                },
                end if end == quote => break,
                other => other,
            });
        }

        self.0 = rest.as_str();
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_quoted_value_is_read_back(value in r#"[a-z\\"';=, \n\rü/*#]*"#) {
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
    fn options_in_comments_do_not_count() {
        for text in [
            "a.B required\n //first=\"x\" gone=\"x\"\n app=\"x\";",
            "a.B required /* gone=\"x\";\n it's */ app=\"x\"; // gone=\"x\"",
            "// a.C required gone=x;\r a.B/**/required// gone=x\n app /**/ = /**/ x /* gone=x */",
            "a.B required app=\"x\"//gone=\"x\"\n;",
            "a.B required app=x// gone=x\n / first=x gone=x\n;",
            "a.B required app= // gone=x\n x/* gone=x */;",
        ] {
            assert_eq!(parse(text).expect(text).options, [("app".to_owned(), "x".into())].into(), "{text}");
        }
        let options = parse("a.B required url=\"https://a/*\" path=/etc/ca.pem;").expect("valid").options;
        assert_eq!([options["url"].expose(), options["path"].expose()], ["https://a/*", "/etc/ca.pem"]);
    }

    #[test]
    fn an_ambiguous_comment_is_rejected() {
        for (options, expected) in [
            ("app=x /* gone=x;", JaasError::OpenComment),
            ("#first=x gone=x;", JaasError::HashComment),
            ("app=x//first=x gone=x;", JaasError::CommentInValue),
            ("app=//x;", JaasError::CommentInValue),
            ("app=x//;", JaasError::CommentInValue),
        ] {
            assert_eq!(parse(&format!("a.B required {options}")), Err(expected), "{options}");
        }
    }

    #[test]
    fn errors_do_not_show_the_password() {
        for value in [r#""a"hunter2";"#, "a;hunter2;", "\"hunter2;", "“hunter2”;"] {
            let error = parse(&format!("a.B required password={value}")).expect_err(value).to_string();
            assert!(error.contains("quote") && !error.contains("hunter2"), "{error}");
        }
    }
}
