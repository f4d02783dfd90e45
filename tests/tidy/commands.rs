//! Every `loggos` command and flag that a document quotes is in the binary's help.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::sources::read_all;

/// Flags of other programs that users' pages quote by themselves.
const FOREIGN_FLAGS: [&str; 8] = [
    // Cargo and curl.
    "--no-default-features",
    "--data-binary",
    // Helm.
    "--force-conflicts",
    "--no-hooks",
    "--wait",
    // Kafka's scripts.
    "--command-config",
    "--delete-config",
    "--verify",
];

/// Words after which a shell line still has its program to come.
const PREFIXES: [&str; 7] = ["sudo", "until", "while", "if", "do", "then", "time"];

/// What the help says of one command.
struct Page {
    flags: BTreeSet<String>,
    has_subcommands: bool,
}

impl Page {
    /// In a man page, the line after each `.TP` has an option's names in bold.
    fn parse(roff: &str) -> Self {
        let roff = roff.replace("\\-", "-");
        let headings = roff.split("\n.TP\n").skip(1).filter_map(|entry| entry.lines().next());
        let bold = headings.flat_map(|heading| heading.split("\\fB").skip(1));
        let names = bold.filter_map(|rest| rest.split("\\fR").next());

        Self {
            flags: names.filter(|name| name.starts_with('-')).map(str::to_owned).collect(),
            has_subcommands: roff.contains("\n.SH SUBCOMMANDS"),
        }
    }
}

/// The help of all commands, by names such as `loggos-topic-create`.
struct Help(BTreeMap<String, Page>);

impl Help {
    /// The man pages have the text of every `--help`, and take one start of the binary instead of a hundred.
    fn of_the_binary() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut generate = Command::new(env!("CARGO_BIN_EXE_loggos"));
        generate.env_clear().args(["generate", "man"]).arg(dir.path());
        assert!(generate.status().expect("the binary starts").success());

        let mut pages = BTreeMap::new();
        for entry in fs::read_dir(dir.path()).expect("the man pages") {
            let path = entry.expect("a man page").path();
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            pages.insert(name, Page::parse(&fs::read_to_string(path).expect("text")));
        }
        Self(pages)
    }

    /// The first of the words after `loggos` that is an unknown subcommand or flag.
    fn unknown_word<'a>(&self, arguments: &[&'a str]) -> Option<&'a str> {
        let mut name = "loggos".to_owned();
        let mut rest = arguments;

        while let [word, others @ ..] = rest
            && self.0[&name].has_subcommands
            && !word.starts_with('-')
        {
            // After a placeholder such as COMMAND, nothing can be checked.
            if !word.starts_with(|letter: char| letter.is_ascii_lowercase()) || *word == "help" {
                return None;
            }

            name = format!("{name}-{word}");
            if !self.0.contains_key(&name) {
                return Some(word);
            }
            rest = others;
        }

        rest.iter().filter_map(|word| flag(word)).find(|flag| !self.0[&name].flags.contains(*flag))
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.0.values().any(|page| page.flags.contains(flag))
    }

    /// The faults of a document's commands. With `checks_lone_flags`, a quote that begins with a flag must
    /// name one of any command.
    fn faults(&self, markdown: &str, checks_lone_flags: bool) -> Vec<String> {
        let mut faults = Vec::new();
        for quote in quotes(markdown) {
            for command in simple_commands(&quote) {
                let words = Vec::from_iter(command.split_whitespace());
                if let Some(word) = loggos_arguments(&words).and_then(|words| self.unknown_word(words)) {
                    faults.push(format!("{word} in `{}`", words.join(" ")));
                }
            }

            if checks_lone_flags
                && quote.starts_with("--")
                && let Some(flag) = quote.split_whitespace().next().and_then(flag)
                && !self.has_flag(flag)
                && !FOREIGN_FLAGS.contains(&flag)
            {
                faults.push(flag.to_owned());
            }
        }
        faults
    }
}

/// The flag in a word such as `-K`, `--config=x` or `[--replicas]`. A number or a pattern is no flag.
fn flag(word: &str) -> Option<&str> {
    let name = word.trim_matches(['[', ']']).split('=').next()?;
    let letters = name.strip_prefix('-')?.trim_start_matches('-');
    let is_name = letters.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && letters.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
    is_name.then_some(name)
}

/// A document's code spans, the lines of its shell blocks, and those after a prompt in `console` blocks.
fn quotes(markdown: &str) -> Vec<String> {
    let mut quotes = Vec::new();
    for (index, part) in markdown.replace("\\\n", " ").split("```").enumerate() {
        let is_prose = index % 2 == 0;
        if is_prose {
            quotes.extend(part.split('`').skip(1).step_by(2).map(|span| span.replace('\n', " ")));
            continue;
        }

        let mut lines = part.lines();
        match lines.next() {
            Some("console") => quotes.extend(lines.filter_map(after_prompt).map(str::to_owned)),
            Some("sh" | "bash" | "") => quotes.extend(lines.map(str::to_owned)),
            _ => {}
        }
    }
    quotes
}

/// The command of a line that begins with `$`, or with a machine's name and `$`.
fn after_prompt(line: &str) -> Option<&str> {
    let (machine, command) = line.split_once("$ ")?;
    machine.chars().all(char::is_alphanumeric).then_some(command)
}

/// Splits a shell line at its operators. A comment is dropped, and a quoted string becomes `_`.
fn simple_commands(line: &str) -> Vec<String> {
    let mut plain = String::new();
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '\'' | '"' => {
                letters.find(|closing| *closing == letter);
                plain.push('_');
            }
            '#' if plain.is_empty() || plain.ends_with(' ') => break,
            _ => plain.push(letter),
        }
    }

    // In `kubectl exec POD -- loggos …`, a command begins after the dashes.
    plain.replace(" -- ", ";").split(['|', '&', ';', '(', ')']).map(str::to_owned).collect()
}

/// The arguments, if the program of this command is `loggos`.
fn loggos_arguments<'a, 'b>(words: &'a [&'b str]) -> Option<&'a [&'b str]> {
    let program = words.iter().position(|word| !PREFIXES.contains(word) && !word.contains('='))?;
    Path::new(words[program]).ends_with("loggos").then_some(&words[program + 1..])
}

/// Pages for developers also quote the flags of benchmarks and test programs.
fn is_for_users(path: &Path) -> bool {
    path == Path::new("README.md") || path.starts_with("docs") && !path.starts_with("docs/internals")
}

#[test]
fn quoted_commands_and_flags_are_in_the_help() {
    let help = Help::of_the_binary();

    let right = "`loggos topic create x --partitions=1`, `loggos COMMAND --any`, `--secure`,\n\
                 `helm get loggos x`\n\
                 ```console\n$ echo '--a' | loggos produce x -K : # --b\nloggos 0.5.0 is output\n```";
    assert_eq!(help.faults(right, true), [""; 0]);

    let wrong = "`loggos topic\nconfigure`, `--secured`\n```sh\nsudo loggos health \\\n  --partitions\n```\n\
                 ```console\na$ until target/debug/loggos healthy; do sleep 1; done\n```";
    let expected = [
        "configure in `loggos topic configure`",
        "--secured",
        "--partitions in `sudo loggos health --partitions`",
        "healthy in `until target/debug/loggos healthy`",
    ];
    assert_eq!(help.faults(wrong, true), expected);

    let mut broken = Vec::new();
    for (path, text) in read_all("md") {
        let faults = help.faults(&text, is_for_users(&path));
        broken.extend(faults.iter().map(|fault| format!("{}: {fault}", path.display())));
    }
    assert!(broken.is_empty(), "the help doesn't have:\n{}", broken.join("\n"));
}
