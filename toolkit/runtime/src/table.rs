//! Rows of text in aligned columns.

use std::io::{self, Write};

use loggos_protocol::printable;
use unicode_width::UnicodeWidthStr;

use crate::exit::Failure;
use crate::terminal;

/// Prints rows, each column as wide as its widest cell. Control characters are shown as text.
pub fn print<const N: usize>(out: &mut impl Write, rows: &[[String; N]]) -> io::Result<()> {
    print_columns(out, rows, &Vec::from_iter(0..N))
}

fn print_columns<const N: usize>(
    out: &mut impl Write,
    rows: &[[String; N]],
    columns: &[usize],
) -> io::Result<()> {
    let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(|cell| printable::escape(cell))).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
    let widths: Vec<(usize, usize)> = columns.iter().map(|&column| (column, width(column))).collect();

    for row in &rows {
        let padded = |cell: &str, width: usize| cell.to_owned() + &" ".repeat(width - cell.width());
        let cells = Vec::from_iter(widths.iter().map(|&(column, width)| padded(&row[column], width)));
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

/// Prints rows below a header, to stdout.
pub fn show<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    show_without(None, header, rows)
}

/// Like [`show`], but leaves out the column with the heading `hidden`.
pub fn show_without<const N: usize>(
    hidden: Option<&str>,
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    let columns = Vec::from_iter((0..N).filter(|&column| Some(header[column]) != hidden));
    let rows = Vec::from_iter([header.map(str::to_owned)].into_iter().chain(rows));

    let mut out = terminal::stdout();
    print_columns(&mut out, &rows, &columns)?;
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_letter_takes_two_columns() {
        let rows = [["東京", "1"], ["Zürich", "2"]].map(|row| row.map(str::to_owned));
        let mut out = Vec::new();
        print(&mut out, &rows).expect("memory");
        assert_eq!(str::from_utf8(&out), Ok("東京    1\nZürich  2\n"));
    }
}
