//! Real lines: the text of the packages that are installed here (documentation, modules, headers), and logs.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

/// Where Debian's packages keep text.
const HOMES: [&str; 4] = ["/var/log", "/usr/include", "/usr/lib/python3", "/usr/share"];
/// Longer lines are left out, since rsyslog would truncate them.
const LINE_LIMIT: usize = 4_000;

/// Spreads lines evenly over the files `0.log` and so on, and returns their bytes. Lines repeat if the
/// machine has too few.
pub fn write_lines(dir: &Path, files: u64, lines: u64) -> io::Result<u64> {
    let mut texts = Vec::new();
    HOMES.iter().for_each(|home| find(Path::new(home), &mut texts));
    let create = |number: u64| File::create(dir.join(format!("{number}.log"))).map(BufWriter::new);
    let (mut number, mut file) = (0, create(0)?);
    let (mut written, mut bytes) = (0, 0);
    while written < lines {
        let before = written;
        for path in &texts {
            if written == lines {
                break;
            }
            // Skip files that aren't UTF-8.
            let Ok(text) = fs::read_to_string(path) else { continue };
            let plain = text.lines().map(|line| line.trim_matches(['\r', '\0', '\u{feff}']));
            let fitting = plain.filter(|line| !line.trim().is_empty() && line.len() < LINE_LIMIT);
            for line in fitting.take((lines - written) as usize) {
                while number < written * files / lines {
                    file.flush()?;
                    number += 1;
                    file = create(number)?;
                }
                writeln!(file, "{line}")?;
                written += 1;
                bytes += line.len() as u64 + 1;
            }
        }
        if written == before {
            return Err(io::Error::other("this machine has no text"));
        }
    }
    file.flush()?;
    Ok(bytes)
}

fn find(under: &Path, found: &mut Vec<PathBuf>) {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(under).into_iter().flatten().flatten().map(|e| e.path()).collect();
    paths.sort();
    for path in paths {
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => find(&path, found),
            Ok(metadata) if metadata.is_file() => found.push(path),
            _ => {}
        }
    }
}
