//! Any text is read as a JAAS config or as mapping rules without harm, and nothing in a comment becomes an
//! option.
#![no_main]

use libfuzzer_sys::fuzz_target;
use loggos_trust::jaas::{parse, quote};
use loggos_trust::principal::MappingRules;

fuzz_target!(|text: &str| {
    let _ = parse(text);
    let _ = text.parse::<MappingRules>().map(|rules| rules.apply("CN=app,O=Shop"));
    let (line, block) = (text.replace(['\n', '\r'], " "), text.replace("*/", "* /"));
    let module = parse(&format!("a.B required //{line}\n /*{block} */ only={};", quote(text))).unwrap();
    assert_eq!(module.options, [("only".to_owned(), text.into())].into());
});
