//! The commands in the table of docs/CONCEPTS.md show what their rows say.

use loggos_harness::{eventually, root};

use super::documents::Terminal;

const PAGE: &str = "docs/CONCEPTS.md";

/// The table's commands in their order, each with a part of its output. None may reach beyond the test's
/// server, so a new command must be named here.
const COMMANDS: [(&str, &str); 13] = [
    ("loggos topic describe orders", "leader"),
    ("loggos dump-log loggos-data/broker/orders-0/*.log", "offsets 0.."),
    ("loggos consume orders --partition 0 --from 3 --stop-at-end", "4\n5\n"),
    ("loggos topic alter orders --config flush.messages=500 --config flush.ms=100", ""),
    ("loggos topic alter orders --config retention.ms=1d", ""),
    ("loggos topic describe orders", "flush.ms=100"),
    ("loggos registry get /brokers/ids/1001", "127.0.0.1"),
    ("loggos registry ls /consumers/billing/ids", "-"),
    ("loggos registry get /consumers/billing/owners/orders/0", "-"),
    ("loggos registry get /consumers/billing/offsets/orders/0", "5"),
    ("loggos group describe billing", "members 1"),
    ("loggos coordinator status", "ballot"),
    ("loggos lock /locks/report -- printenv LOGGOS_SEQUENCER", "\n"),
];

#[test]
fn the_table_of_the_design_shows_each_part() {
    let terminal = Terminal::follow(PAGE);
    let page = std::fs::read_to_string(root().join(PAGE)).expect("the page");
    let rows = page.lines().filter(|line| line.starts_with('|'));
    let spans = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    let commands = Vec::from_iter(spans.filter(|span| span.starts_with("loggos ")));
    assert_eq!(commands, COMMANDS.map(|(command, _)| command));

    for (command, part) in COMMANDS {
        // The page's rewind makes the consumer join and commit again.
        eventually(&format!("`{command}` prints {part:?}"), || {
            let output = terminal.output_of(command);
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(part)
        });
    }
}
