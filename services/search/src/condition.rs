//! Conditions on JSON values, such as `$.id = 42 and $.city != "Köln"`. Text that might mean something else
//! is refused, so that no search applies a part of it. Pure.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use crate::decimal::Decimal;
use crate::{escapes, json_text};

/// Longer operators come first.
const OPERATORS: [(&str, &[Ordering]); 10] = [
    ("===", &[Equal]),
    ("!==", UNEQUAL),
    ("==", &[Equal]),
    ("!=", UNEQUAL),
    ("<>", UNEQUAL),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("=", &[Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];
const UNEQUAL: &[Ordering] = &[Less, Greater];
const AND: [&str; 2] = ["and", "&&"];
const OR: [&str; 2] = ["or", "||"];
/// Values that are neither strings nor numbers, and have only one spelling.
const CONSTANTS: [&str; 5] = ["true", "false", "null", "[]", "{}"];
/// These bound the work for each record, and the recursion.
const TEXT_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("it is too long, or nested too deeply")]
    TooLong,
    #[error("expected {expected} {}", if rest.is_empty() { "at the end".to_owned() } else { format!("at '{rest}'") })]
    Expected { expected: &'static str, rest: String },
    #[error("'{0}' is no single value: put text in quotes, and join conditions with `and` or `or`")]
    Ambiguous(String),
    #[error("'{0}' has no order: compare with a number such as 1500.5, or with text in quotes")]
    Unordered(String),
    #[error("'{0}' lacks a comparison: put text in quotes, or write $.{0} to test that a field exists")]
    BareName(String),
}

type Result<T> = std::result::Result<T, SyntaxError>;

/// The way to a field: `$.items[0].id`. The `$.` is optional, and `["a.b"]` names a member with a dot.
#[derive(Clone, Debug)]
pub struct Path {
    /// The path as it was typed.
    pub text: String,
    names: Vec<String>,
}

impl Path {
    /// Parses paths that are separated by commas.
    pub fn parse_list(text: &str) -> Result<Vec<Self>> {
        let mut parser = Parser::new(text)?;
        let mut paths = Vec::new();
        while !parser.rest.trim().is_empty() {
            paths.push(parser.path()?);
            parser.take(",");
        }
        Ok(paths)
    }

    /// The field's JSON text.
    pub fn find<'a>(&self, value: &'a [u8]) -> Option<&'a str> {
        self.find_in(document(value)?)
    }

    fn find_in<'a>(&self, json: &'a str) -> Option<&'a str> {
        self.names.iter().try_fold(json, |json, name| json_text::child(json, name))
    }
}

fn document(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?.trim_start_matches('\u{feff}').trim();
    if text.is_empty() { None } else { Some(text) }
}

/// What a field is compared with.
#[derive(Debug)]
enum Literal {
    Text(String),
    /// A number and its spelling, because JSON often has numbers in strings.
    Number(Decimal, String),
    Constant(&'static str),
}

impl Literal {
    /// How the JSON value `found` compares; `None` if it is of another type, and so only unequal.
    fn compare(&self, found: &str, is_ordered: bool) -> Option<Ordering> {
        match (self, json_text::string(found)) {
            (Self::Text(text), Some(found)) => Some(str::cmp(&found, text)),
            (Self::Number(number, _), None) => Some(Decimal::parse(found)?.compare(number)),
            (Self::Number(number, _), Some(found)) if is_ordered => {
                Some(Decimal::parse(&found)?.compare(number))
            }
            (Self::Number(_, spelling), Some(found)) => Some(str::cmp(&found, spelling)),
            (Self::Constant(constant), None) => {
                found.bytes().filter(|byte| !byte.is_ascii_whitespace()).eq(constant.bytes()).then_some(Equal)
            }
            (Self::Text(_), None) | (Self::Constant(_), Some(_)) => None,
        }
    }
}

fn is_ordered(accepted: &[Ordering]) -> bool {
    accepted.contains(&Less) != accepted.contains(&Greater)
}

#[derive(Debug)]
enum Node {
    Exists(Path),
    Compares(Path, &'static [Ordering], Literal),
    Not(Box<Node>),
    All(Vec<Node>),
    Any(Vec<Node>),
}

impl Node {
    fn holds(&self, json: &str) -> bool {
        match self {
            Self::Exists(path) => path.find_in(json).is_some(),
            Self::Compares(path, accepted, literal) => path.find_in(json).is_some_and(|found| {
                let order = literal.compare(found, is_ordered(accepted));
                order.map_or(*accepted == UNEQUAL, |order| accepted.contains(&order))
            }),
            Self::Not(node) => !node.holds(json),
            Self::All(nodes) => nodes.iter().all(|node| node.holds(json)),
            Self::Any(nodes) => nodes.iter().any(|node| node.holds(json)),
        }
    }
}

/// Comparisons and tests for a field, joined by `and`, `or`, `not` and parentheses.
#[derive(Debug)]
pub struct Condition(Node);

impl Condition {
    pub fn parse(text: &str) -> Result<Self> {
        let mut parser = Parser::new(text)?;
        let node = parser.any(0)?;
        if !parser.rest.trim().is_empty() {
            return Err(
                parser.expected("one of = != < <= > >= after a path, or `and` or `or` after a value,")
            );
        }
        Ok(Self(node))
    }

    pub(super) fn holds(&self, value: &[u8]) -> bool {
        document(value).is_some_and(|json| self.0.holds(json))
    }
}

struct Parser<'a> {
    rest: &'a str,
    /// Whether an `and` or an `or` has been read.
    is_joined: bool,
}

/// What follows a sign, or a word in either case, at the start of `text`.
fn after<'a>(text: &'a str, token: &str) -> Option<&'a str> {
    let (start, rest) = text.trim_start().split_at_checked(token.len())?;
    if !start.eq_ignore_ascii_case(token) {
        return None;
    }

    let is_whole = rest.chars().next().is_none_or(|next| next.is_whitespace() || "($".contains(next));
    (is_whole || !token.starts_with(char::is_alphabetic)).then_some(rest)
}

impl<'a> Parser<'a> {
    fn new(rest: &'a str) -> Result<Self> {
        if rest.len() > TEXT_MAX { Err(SyntaxError::TooLong) } else { Ok(Self { rest, is_joined: false }) }
    }

    fn expected(&self, expected: &'static str) -> SyntaxError {
        SyntaxError::Expected { expected, rest: self.rest.trim().to_owned() }
    }

    fn take(&mut self, token: &str) -> bool {
        let Some(rest) = after(self.rest, token) else { return false };
        self.rest = rest;
        true
    }

    /// Takes the text before the first character that `ends` it.
    fn take_until(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn joined(
        &mut self,
        signs: [&str; 2],
        mut part: impl FnMut(&mut Self) -> Result<Node>,
    ) -> Result<Vec<Node>> {
        let mut nodes = vec![part(self)?];
        while signs.iter().any(|sign| self.take(sign)) {
            self.is_joined = true;
            nodes.push(part(self)?);
        }
        Ok(nodes)
    }

    fn any(&mut self, depth: usize) -> Result<Node> {
        self.joined(OR, |parser| parser.joined(AND, |parser| parser.single(depth)).map(Node::All))
            .map(Node::Any)
    }

    fn single(&mut self, depth: usize) -> Result<Node> {
        if depth > DEPTH_MAX {
            return Err(SyntaxError::TooLong);
        }

        if self.take("not") || self.take("!") {
            return Ok(Node::Not(Box::new(self.single(depth + 1)?)));
        }
        if self.take("(") {
            let node = self.any(depth + 1)?;
            return if self.take(")") { Ok(node) } else { Err(self.expected("`)`")) };
        }

        let path = self.path()?;
        match OPERATORS.iter().find(|(sign, _)| self.take(sign)) {
            Some(&(_, accepted)) => Ok(Node::Compares(path, accepted, self.literal(is_ordered(accepted))?)),
            // As in `state = new or open`.
            None if self.is_joined && !path.text.starts_with(['$', '.']) => {
                Err(SyntaxError::BareName(path.text))
            }
            None => Ok(Node::Exists(path)),
        }
    }

    fn path(&mut self) -> Result<Path> {
        const PATH: &str =
            "a path such as $.items[0].id or $[\"a b\"], without wildcards, slices or functions,";
        let ends_name = |c: char| c.is_whitespace() || ".[]()=!<>~&|,*?\"'".contains(c);
        self.rest = self.rest.trim_start();
        let start = self.rest;
        let mut names = Vec::new();
        let invalid = || SyntaxError::Expected { expected: PATH, rest: start.trim().to_owned() };

        match self.take_until(ends_name) {
            "$" | "@" => {}
            "" if self.rest.starts_with(['.', '[']) => {}
            "" => return Err(invalid()),
            name => names.push(name.to_owned()),
        }

        while let Some(rest) = self.rest.strip_prefix(['.', '[']) {
            let is_bracket = self.rest.starts_with('[');
            self.rest = rest;
            if is_bracket {
                self.rest = self.rest.trim_start();
            }
            names.push(match self.quoted()? {
                Some(name) => name,
                None => match self.take_until(ends_name) {
                    "" => return Err(invalid()),
                    name if is_bracket && (name.starts_with('-') || name.contains(':')) => {
                        return Err(invalid());
                    }
                    name => name.to_owned(),
                },
            });
            if is_bracket && !self.take("]") {
                return Err(invalid());
            }
        }

        if self.rest.starts_with(['(', '*', '?']) {
            return Err(invalid());
        }
        Ok(Path { text: start[..start.len() - self.rest.len()].to_owned(), names })
    }

    /// A string with JSON's escapes, if one begins here.
    fn quoted(&mut self) -> Result<Option<String>> {
        let Some(quote @ (b'"' | b'\'')) = self.rest.bytes().next() else { return Ok(None) };
        let Some(len) = json_text::quoted_len(self.rest, quote) else {
            return Err(self.expected("a string with its closing quote"));
        };

        let content = &self.rest[1..len - 1];
        self.rest = &self.rest[len..];
        let content = if quote == b'\'' { content.replace("\\'", "\\u0027") } else { content.to_owned() };
        Ok(Some(escapes::decode(&content).into_owned()))
    }

    fn literal(&mut self, is_ordered: bool) -> Result<Literal> {
        self.rest = self.rest.trim_start();
        if let Some(text) = self.quoted()? {
            return Ok(Literal::Text(text));
        }

        let start = self.rest;
        let is_at_end = |rest: &str| {
            rest.trim().is_empty()
                || [AND, OR, [")"; 2]].as_flattened().iter().any(|sign| after(rest, sign).is_some())
        };
        let first = self.take_until(|c| c.is_whitespace() || "&|)".contains(c));
        while !is_at_end(self.rest) {
            self.rest = self.rest.trim_start();
            if self.take_until(|c| c.is_whitespace() || "&|)".contains(c)).is_empty() {
                return Err(SyntaxError::Ambiguous(start.trim().to_owned()));
            }
        }
        let text = &start[..start.len() - self.rest.len()];

        let constant = CONSTANTS.iter().find(|constant| **constant == first);
        // JSON has no number such as 007, so that is a code.
        let number = match Decimal::parse(first) {
            Some(_) if !is_ordered && json_text::valid(first.as_bytes()).is_none() => None,
            number => number,
        };
        let is_date = text.trim_start_matches('-').contains(['-', ':']);
        match (constant, number) {
            _ if text.is_empty() => Err(self.expected("a value")),
            (Some(_), _) | (_, Some(_)) if text != first => Err(SyntaxError::Ambiguous(text.to_owned())),
            (Some(_), _) if is_ordered => Err(SyntaxError::Unordered(text.to_owned())),
            (Some(constant), _) => Ok(Literal::Constant(constant)),
            (_, Some(number)) => Ok(Literal::Number(number, text.to_owned())),
            _ if is_ambiguous(text) => Err(SyntaxError::Ambiguous(text.to_owned())),
            _ if is_ordered && !is_date && !text.starts_with(char::is_alphabetic) => {
                Err(SyntaxError::Unordered(text.to_owned()))
            }
            _ => Ok(Literal::Text(text.to_owned())),
        }
    }
}

/// Whether text without quotes looks like a pattern, a list, a path or another condition.
fn is_ambiguous(text: &str) -> bool {
    // Base64 ends in `=`.
    let unpadded = text.trim_end_matches('=');
    let inner = if unpadded.is_empty() { text } else { unpadded };
    inner.contains(['=', '<', '>', '*', ',', ';', '(', '[', '{', '"', '“', '”', '„', '‘', '`'])
        || text.starts_with(['~', '!'])
        || ["$.", "@."].iter().any(|root| text.contains(root))
        || ["True", "False", "None", "TRUE", "FALSE", "NULL"].contains(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: &[u8] = br#"{"id": 12345678901234567890, "a.b": null, "items": [{"n": -1.50}, "Zo\u00eb"], "a": 1,
        "b": 2, "zip": "01234", "code": "1234", "price": "12.50", "song": "Salt and Pepper", "city": "New York",
        "state": "OR", "ok": true, "word": "null", "none": [ ], "day": "2024-02-01", "$ref": "x==", "order": 1,
        "K\u00f6ln": "\ud83d\ude00", "a]": "it's"}"#;

    #[track_caller]
    fn check(texts: &str, expected: Option<bool>) {
        for text in texts.split(['\n', '¦']).map(str::trim) {
            let outcome = Condition::parse(text).map(|condition| condition.holds(VALUE));
            assert_eq!(outcome.as_ref().ok().copied(), expected, "{text}: {outcome:?}");
        }
    }

    #[test]
    fn values_compare_exactly_and_by_type() {
        check(
            r#"$.id=12345678901234567890 ¦ id > 9 ¦ items[0].n == -15e-1 ¦ items.1='Zoë' ¦ $["a.b"] ¦ $['a.b'] = null
            zip = "01234" ¦ zip = 01234 ¦ zip != 1234 ¦ code = 1234 ¦ price > 9 ¦ price < "9" ¦ city = New York
            state = OR ¦ ok = true ¦ none = [] ¦ day >= 2024-01-31 ¦ $ref = x== ¦ .Köln = 😀 ¦ @.a <> 2
            $[ 'a]' ] = 'it\'s' ¦ items[1] === "Zo\u00eb""#,
            Some(true),
        );
        check(
            r#"$.id=12345678901234567891 ¦ items[2] ¦ items[0].n >= -1 ¦ ['a.b'] > 1 ¦ absent != 1 ¦ zip = "1234"
            zip = 1234 ¦ code = "01234" ¦ code = "1234.0" ¦ a = "1" ¦ word = null ¦ ok = "true" ¦ items = []"#,
            Some(false),
        );
    }

    #[test]
    fn every_part_of_a_condition_is_applied() {
        check(
            r#"$.a = 1 and $.b = 2 ¦ a=1&&b=2 ¦ a = 9 OR b = 2 ¦ a=9||b=2 ¦ a = 1 or a = 9 and b = 9 ¦ not a = 9
            !($.absent) and order = 1 ¦ song = "Salt and Pepper" and $.a ¦ (city = New York) and (a=1)"#,
            Some(true),
        );
        check(
            "$.a = 1 and $.b = 9 ¦ (a = 1 or a = 9) and b = 9 ¦ not (a = 1 and b = 2) ¦ a != 1 and b = 2",
            Some(false),
        );
    }

    #[test]
    fn what_might_mean_something_else_is_refused() {
        check(
            r#"$..id ¦ items[*].n=1 ¦ items[].n ¦ items[0 ¦ items[-1] ¦ items[0:1] ¦ items[0,1] ¦ $[?(@.a)] ¦ id is 4
            items.length() > 1 ¦ a = 1 and ¦ a = 1 or 2 ¦ song = Salt and Pepper ¦ a = 1 xor b ¦ a = 1, b = 2
            a = 1 b = 2 ¦ a = 1 & b = 2 ¦ a=1|b=2 ¦ a = "1" b ¦ a = "1 ¦ (a = 1 ¦ a = 1) ¦ a = ¦ a => 1 ¦ a =~ x
            a = $.b ¦ city = New* ¦ a > 1,000 ¦ a > 10k ¦ ok > true ¦ ok = True ¦ 0 < a < 2 ¦ a in [1] ¦ a = [1]"#,
            None,
        );
        assert_eq!(Condition::parse(&"(".repeat(100)).err(), Some(SyntaxError::TooLong));
    }

    #[test]
    fn paths_find_fields() {
        let paths = Path::parse_list(r#"$.items[0].n, zip,["a,b"]"#).unwrap();
        let found: Vec<_> = paths.iter().map(|path| (path.text.as_str(), path.find(VALUE))).collect();
        assert_eq!(found, [("$.items[0].n", Some("-1.50")), ("zip", Some("\"01234\"")), ("[\"a,b\"]", None)]);
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics(text in r#"(\$|a|é|\.|\[|\]|\(|\)|"|'|\\|=|<|!| |1|and|or|&|,){0,12}"#) {
            let _ = (Condition::parse(&text).map(|condition| condition.holds(VALUE)), Path::parse_list(&text));
        }
    }
}
