//! Rows of text in aligned columns.

use std::io::{self, Write};

use loggos_protocol::printable;

use crate::exit::Failure;
use crate::terminal;

/// Prints rows, each column as wide as its widest cell. Control characters are shown as text.
pub fn print<const N: usize>(out: &mut impl Write, rows: &[[String; N]]) -> io::Result<()> {
    let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(|cell| printable::escape(cell))).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();

    for row in &rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

/// Prints rows below a header, to stdout.
pub fn show<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    print(&mut out, &Vec::from_iter([header.map(str::to_owned)].into_iter().chain(rows)))?;
    Ok(out.flush()?)
}
