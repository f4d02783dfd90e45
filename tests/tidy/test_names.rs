//! Finds the tests in the sources, with the names that their binaries give them.

use std::path::Path;

use crate::sources::SOURCES;

pub const END_TO_END: &str = "tests/e2e";

#[derive(Debug, PartialEq, Eq)]
pub struct Test {
    pub file: &'static Path,
    /// With its modules. Outside the end-to-end tests, the crate's directories precede them.
    pub name: String,
    /// Whether the gate ignores it: on every platform, or in a debug build.
    pub is_ignored: bool,
}

impl Test {
    pub fn is_end_to_end(&self) -> bool {
        self.file.starts_with(END_TO_END)
    }
}

pub fn all() -> Vec<Test> {
    SOURCES.iter().flat_map(|(file, text)| tests_in(file, text)).collect()
}

/// The path of a file's module, ending with `::`.
fn module_of(file: &Path) -> String {
    let path = file.trim_prefix(END_TO_END).with_extension("");
    let parts = path.iter().map(|part| part.to_string_lossy());
    let modules = parts.filter(|part| !["lib", "main", "mod"].contains(&part.as_ref()));
    modules.map(|module| format!("{module}::")).collect()
}

/// It relies on rustfmt: an inline module begins and ends in the first column.
fn tests_in(file: &'static Path, text: &str) -> Vec<Test> {
    let module = module_of(file);
    let mut tests = Vec::new();
    let mut inline_module = String::new();
    let mut is_test = false;
    let mut is_ignored = false;

    for line in text.lines() {
        if let Some(name) = line.strip_circumfix("mod ", " {") {
            inline_module = format!("{name}::");
        } else if line == "}" {
            inline_module.clear();
        }

        let line = line.trim_start();
        if line.starts_with("#[") {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            is_ignored |=
                line.starts_with("#[ignore") || line.starts_with("#[cfg_attr(debug_assertions, ignore");
        } else if let Some(function) = function_name(line) {
            if is_test {
                tests.push(Test { file, name: format!("{module}{inline_module}{function}"), is_ignored });
            }
            is_test = false;
            is_ignored = false;
        }
    }
    tests
}

fn function_name(line: &str) -> Option<&str> {
    let (qualifiers, rest) = line.split_once("fn ")?;
    if !qualifiers.split_whitespace().all(|word| word == "async" || word.starts_with("pub")) {
        return None;
    }
    rest.split(['(', '<']).next()
}

#[test]
fn a_test_is_named_by_its_file_and_its_inline_module() {
    let text = "#[ignore = \"slow\"]\n#[test]\npub fn first() {\n}\nfn fixture() {}\n\
                mod as_root {\n    #[tokio::test]\n    async fn second() {\n    }\n}\n#[test]\nfn third() {}";
    let tests = tests_in(Path::new("tests/e2e/queues/mod.rs"), text);

    let found = Vec::from_iter(tests.iter().map(|test| (test.name.as_str(), test.is_ignored)));
    assert_eq!(
        found,
        [("queues::first", true), ("queues::as_root::second", false), ("queues::third", false)]
    );
}
