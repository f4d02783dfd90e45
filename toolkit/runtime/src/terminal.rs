//! Output for people. Clients choose many of the names in it, so control characters are shown as text.

use std::fmt;
use std::io::{self, Write};

use loggos_protocol::printable;

/// A writer on which each `writeln!` makes exactly one line, whatever its arguments hold.
pub struct Escaping<W>(pub W);

/// Standard output, for everything but payloads, files and JSON.
pub fn stdout() -> Escaping<Stdout> {
    Escaping(unescaped_stdout())
}

/// Standard output, for JSON and for text of several lines.
pub fn unescaped_stdout() -> Stdout {
    Stdout(io::stdout().lock())
}

/// Standard output that discards what follows once its reader has left. A reader such as `head` thus neither
/// stops a command halfway nor decides its exit code.
///
/// Endless streams and secrets use `io::stdout` instead, since they must notice that nobody reads them.
pub struct Stdout(io::StdoutLock<'static>);

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_broken_pipe(self.0.write_all(bytes))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_broken_pipe(self.0.flush())
    }
}

fn ignore_broken_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// The error on one line, without the lines that point into the pattern.
pub fn regex_error(error: &regex::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let (line, end) = text.strip_suffix('\n').map_or((&*text, ""), |line| (line, "\n"));
        write!(self.0, "{}{end}", printable::escape(line))?;
        Ok(bytes.len())
    }

    /// Writes all pieces at once, since only the last one may end the line.
    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        self.write_all(text.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_format_ends_a_line() {
        let mut out = Escaping(Vec::new());
        let name = "a\n\x1b[35m\n".to_owned();
        writeln!(out, "{name} and {name}").expect("memory");
        assert_eq!(out.0, b"a\\n\\x1b[35m\\n and a\\n\\x1b[35m\\n\n");
    }
}
