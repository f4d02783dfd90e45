//! JSON as coloured HTML whose objects and arrays fold, also without JavaScript. Each token is copied from
//! the text, so numbers keep their digits, and keys their order and their duplicates. Pure.

use loggos_inspect::model::humanize::{count, number};
use loggos_search::{escapes, json_text};
use maud::{Html, html};

/// What lies deeper is shown as it is, on one line. That bounds the recursion and the indentation.
const DEPTH_MAX: usize = 12;
/// An inner object or array with more children starts folded.
const UNFOLDED_CHILDREN_MAX: usize = 20;

/// How much a view shows. It marks what it leaves out.
#[derive(Clone, Copy)]
pub struct Limit {
    /// The bytes of keys and scalars.
    bytes: usize,
    values: usize,
}

impl Limit {
    /// For one of the many records in a list.
    pub const ROW: Self = Self { bytes: 4 << 10, values: 120 };
    /// For the subject of a page.
    pub const PAGE: Self = Self { bytes: 256 << 10, values: 20_000 };
}

pub struct View {
    pub markup: Html,
    pub is_truncated: bool,
}

/// Renders [valid](json_text::valid) JSON.
pub fn render(json: &str, limit: Limit) -> View {
    let mut renderer = Renderer { left: limit, is_truncated: false };
    let root = Child { key: None, json: json.trim_ascii(), has_next: false };
    let lines = renderer.value(root, 0);
    View { markup: html! { pre.json { (lines) } }, is_truncated: renderer.is_truncated }
}

/// A value in its object or array.
#[derive(Clone, Copy)]
struct Child<'a> {
    key: Option<&'a str>,
    json: &'a str,
    has_next: bool,
}

struct Renderer {
    left: Limit,
    is_truncated: bool,
}

impl Renderer {
    fn value(&mut self, child: Child<'_>, depth: usize) -> Html {
        self.left.values = self.left.values.saturating_sub(1);
        let key = html! { @if let Some(key) = child.key { span.key { (self.token(key)) } ": " } };
        let comma = if child.has_next { "," } else { "" };

        let (opening, closing, noun) = match child.json.as_bytes().first() {
            Some(b'{') => ("{", "}", "key"),
            Some(b'[') => ("[", "]", "item"),
            first => {
                let class = match first {
                    Some(b'"') => "string",
                    Some(b't' | b'f' | b'n') => "word",
                    _ => "number",
                };
                return html! { div { (key) span class=(class) { (self.token(child.json)) } (comma) } };
            }
        };
        if depth == DEPTH_MAX {
            return html! { div { (key) (self.token(child.json)) (comma) } };
        }

        let (children, total) = self.children(child.json, depth + 1);
        html! {
            @if total == 0 {
                div { (key) (opening) (closing) (comma) }
            } @else if depth == 0 {
                // The page folds the whole value.
                div { (opening) } .children { (children) } div { (closing) }
            } @else {
                details open[total <= UNFOLDED_CHILDREN_MAX] {
                    summary data-folded={ " " (count(total, noun)) " " (closing) (comma) } { (key) (opening) }
                    .children { (children) }
                    div { (closing) (comma) }
                }
            }
        }
    }

    /// The lines of the children that the limit allows, and the number of all children.
    fn children(&mut self, json: &str, depth: usize) -> (Html, usize) {
        let mut children = json_text::children(json).peekable();
        let mut lines = Vec::new();
        while self.left.values > 0
            && self.left.bytes > 0
            && let Some((key, json)) = children.next()
        {
            let has_next = children.peek().is_some();
            lines.push(self.value(Child { key, json, has_next }, depth));
        }

        let omitted = children.count();
        self.is_truncated |= omitted > 0;
        let markup = html! {
            @for line in &lines { (line) }
            @if omitted > 0 { div { i { "… " (number(omitted as i64)) " more" } } }
        };
        (markup, lines.len() + omitted)
    }

    /// As much of `text` as the limit allows.
    fn token(&mut self, text: &str) -> Html {
        let shown = &text[..text.floor_char_boundary(self.left.bytes)];
        self.left.bytes = self.left.bytes.saturating_sub(text.len());

        let is_cut = shown.len() < text.len();
        self.is_truncated |= is_cut;
        html! { (escapes::legible(shown)) @if is_cut { i { "… (truncated)" } } }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// The text that a browser shows when nothing is folded, without line ends.
    fn text_of(view: &View) -> String {
        let markup = view.markup.clone().into_string();
        let without_tags = regex::Regex::new("<[^>]*>").unwrap().replace_all(&markup, "");
        without_tags.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
    }

    fn json() -> impl Strategy<Value = Value> {
        const TEXT: &str = r#"[a\\"{\]:,<>& é\n]{0,5}"#;
        let leaf =
            prop_oneof![Just(Value::Null), any::<i64>().prop_map(Value::from), TEXT.prop_map(Value::from)];
        leaf.prop_recursive(4, 20, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((TEXT, inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_text_of_a_view_is_the_same_json(value in json()) {
            let view = render(&format!(" {value:#}\n"), Limit::PAGE);
            prop_assert!(!view.is_truncated);
            prop_assert_eq!(serde_json::from_str::<Value>(&text_of(&view)).unwrap(), value);
        }

        #[test]
        fn a_view_marks_its_truncation(value in json(), bytes in 0..40_usize, values in 1..9_usize) {
            let view = render(&value.to_string(), Limit { bytes, values });
            prop_assert_eq!(view.is_truncated, view.markup.clone().into_string().contains('…'));
        }
    }

    #[test]
    fn a_view_keeps_digits_order_and_duplicate_keys() {
        let json = r#"{"z": 123456789012345678901234567890,"a": [1.10,-0,1e999],"z": {}}"#;
        assert_eq!(text_of(&render(json, Limit::PAGE)), json);
    }

    #[test]
    fn huge_and_deep_values_make_small_views() {
        const MANY: usize = 20_000;
        let deep = "[".repeat(MANY) + &"]".repeat(MANY);
        let wide = format!("[{}0]", "[{}],".repeat(MANY));
        let long = format!(r#"{{"{0}": "{0}"}}"#, "é".repeat(MANY));

        for json in [deep, wide, long] {
            let view = render(&json, Limit::ROW);
            assert!(view.is_truncated);

            let markup = view.markup.into_string();
            assert!(markup.len() < 16 << 10, "{}", markup.len());
            assert!(markup.matches("<details").count() <= Limit::ROW.values);
        }
    }
}
