//! Recognises input that isn't lines by its first bytes. It decompresses gzip and zstd, and refuses archives,
//! tables and other compression.

use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::path::Path;

use flate2::read::MultiGzDecoder;
use loggos_protocol::printable::shell_word;

/// A tar archive's first header, which is the most that is read to recognise a format.
const TAR_HEADER_BYTES: usize = 512;
/// The header's checksum, in octal digits.
const TAR_CHECKSUM: Range<usize> = 148..156;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Format {
    /// What follows "it is".
    description: &'static str,
    /// The command that prints the content, if a file's name follows it.
    command: &'static str,
}

const fn format(description: &'static str, command: &'static str) -> Format {
    Format { description, command }
}

const GZIP: Format = format("compressed with gzip", "gzip -dc");
const ZSTD: Format = format("compressed with zstd", "zstd -dc");
const XZ: Format = format("compressed with xz", "xz -dc");
const BZIP2: Format = format("compressed with bzip2", "bzip2 -dc");
/// tar recognises a file's compression by itself.
const TAR: Format = format("a tar archive", "tar -xOf");
const ZIP: Format = format("a zip archive", "unzip -p");
const CPIO: Format = format("a cpio archive", "cpio -i --to-stdout <");
const PARQUET: Format = format(
    "a Parquet file",
    r#"duckdb -c "COPY (FROM read_parquet('/dev/stdin')) TO '/dev/stdout' (FORMAT json)" <"#,
);

/// The first bytes of each format, with which no text begins. `?` stands for any byte but LF.
const SIGNATURES: [(&[u8], Format); 13] = [
    (b"\x1f\x8b\x08", GZIP),
    (b"\x28\xb5\x2f\xfd", ZSTD),
    // A skippable frame, with which pzstd begins.
    (b"\x50\x2a\x4d\x18", ZSTD),
    (b"\xfd7zXZ\0", XZ),
    (b"BZh?1AY&SY", BZIP2),
    (b"\x04\x22\x4d\x18", format("compressed with lz4", "lz4 -dc")),
    (b"PK\x03\x04", ZIP),
    (b"PK\x05\x06", ZIP),
    (b"7z\xbc\xaf\x27\x1c", format("a 7z archive", "7z x -so")),
    (b"Rar!\x1a\x07", format("a RAR archive", "unrar p -inul")),
    (b"!<arch>\n", format("an ar archive", "ar p")),
    (b"PAR1\x15", PARQUET),
    (b"Obj\x01", format("an Avro file", "avro-tools tojson")),
];

/// Input that would become garbage if it were split into lines.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is {description}; pipe its lines in with `{command} {file} | loggos produce ...`, or send its bytes \
     with --whole-file or --raw"
)]
pub struct NotLines {
    description: String,
    command: &'static str,
    /// A word of a shell command.
    file: String,
}

/// The text of `input`: decompressed, or else unchanged. Other formats give an error that holds [`NotLines`],
/// whose advice names `file`.
pub fn text<'a>(input: impl Read + 'a, file: Option<&Path>) -> io::Result<Box<dyn Read + 'a>> {
    let (outer, whole) = recognise(input)?;
    let Some(outer) = outer else { return Ok(whole) };

    let refusal = |description: String, command| {
        Err(io::Error::other(NotLines { description, command, file: argument(file) }))
    };
    let (inner, content) = match outer {
        GZIP => recognise(Explained("gzip", MultiGzDecoder::new(whole)))?,
        ZSTD => recognise(Explained("zstd", zstd::Decoder::new(whole)?))?,
        XZ | BZIP2 if file.is_some_and(is_named_as_tar) => {
            return refusal(outer.description.to_owned(), TAR.command);
        }
        _ => return refusal(outer.description.to_owned(), outer.command),
    };
    let Some(inner) = inner else { return Ok(content) };

    let command = if inner == TAR { TAR.command } else { outer.command };
    refusal(format!("{}, and {}", inner.description, outer.description), command)
}

/// Whether a file has the name of a compressed tar archive. It serves where the content can't be read.
fn is_named_as_tar(file: &Path) -> bool {
    let name = file.to_string_lossy();
    [".tar.xz", ".txz", ".tar.bz2", ".tbz2", ".tbz"].iter().any(|ending| name.ends_with(ending))
}

/// A file as the argument of a command. A pipe's content can't be read again under its name.
fn argument(file: Option<&Path>) -> String {
    let Some(file) = file.filter(|file| file.is_file()) else { return "FILE".to_owned() };

    // Programs take a leading dash for an option, and tar takes a colon for the end of a host's name.
    let name = file.to_string_lossy();
    if file.is_relative() && (name.starts_with('-') || name.contains(':')) {
        return shell_word(&format!("./{name}")).into_owned();
    }
    shell_word(&name).into_owned()
}

/// The format of `input`, unless it is text, and all its bytes.
fn recognise<'a>(mut input: impl Read + 'a) -> io::Result<(Option<Format>, Box<dyn Read + 'a>)> {
    let mut front = Vec::new();
    let mut buffer = [0; TAR_HEADER_BYTES];

    // It reads nothing after a line's end, so a line from a terminal or a slow pipe doesn't wait for more.
    while format_of(&front).is_none() && front.len() < TAR_HEADER_BYTES && !front.contains(&b'\n') {
        match input.read(&mut buffer[front.len()..]) {
            // A terminal would need a second Ctrl-D if it were read again.
            Ok(0) => return Ok((None, Box::new(Cursor::new(front)))),
            Ok(count) => front.extend_from_slice(&buffer[front.len()..][..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok((format_of(&front), Box::new(Cursor::new(front).chain(input))))
}

fn format_of(front: &[u8]) -> Option<Format> {
    let matches = |(wanted, byte): (&u8, &u8)| wanted == byte || (*wanted == b'?' && *byte != b'\n');
    let begins =
        |signature: &[u8]| front.len() >= signature.len() && signature.iter().zip(front).all(matches);

    if is_tar(front) {
        Some(TAR)
    } else if is_cpio(front) {
        Some(CPIO)
    } else {
        SIGNATURES.iter().find(|(signature, _)| begins(signature)).map(|(_, format)| *format)
    }
}

/// It goes by the checksum, because the oldest variant lacks the word `ustar`, and a text may have it.
fn is_tar(front: &[u8]) -> bool {
    let Some(header) = front.get(..TAR_HEADER_BYTES).filter(|header| header.contains(&0)) else {
        return false;
    };

    let digits = String::from_utf8_lossy(&header[TAR_CHECKSUM]);
    let stored = u32::from_str_radix(digits.trim_matches([' ', '\0']), 8);
    let counted = |(at, byte): (usize, &u8)| u32::from(if TAR_CHECKSUM.contains(&at) { b' ' } else { *byte });
    stored == Ok(header.iter().enumerate().map(counted).sum())
}

/// Its signature could be a date, so this also requires the header's digits, and the NUL after a name.
fn is_cpio(front: &[u8]) -> bool {
    const SHORTEST_HEADER_BYTES: usize = 76;

    let Some(header) = front.get(..SHORTEST_HEADER_BYTES) else { return false };
    header.starts_with(b"07070") && header.iter().all(u8::is_ascii_hexdigit) && front.contains(&0)
}

/// A decoder whose errors name its format.
struct Explained<R>(&'static str, R);

impl<R: Read> Read for Explained<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(format, decoder) = self;
        decoder
            .read(buffer)
            .map_err(|error| io::Error::new(error.kind(), format!("decompressing {format} failed: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;

    fn read(input: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        text(input, None)?.read_to_end(&mut content)?;
        Ok(content)
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    /// An archive in tar's oldest variant, with one file.
    fn tar() -> Vec<u8> {
        let mut archive = vec![0; 4 * TAR_HEADER_BYTES];
        for (at, field) in [(0, "a.log"), (124, "00000000004"), (148, "        "), (512, "one\n")] {
            archive[at..at + field.len()].copy_from_slice(field.as_bytes());
        }

        let sum: u32 = archive[..TAR_HEADER_BYTES].iter().copied().map(u32::from).sum();
        archive[TAR_CHECKSUM].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        archive
    }

    #[test]
    fn archives_and_tables_are_refused_with_their_command_also_if_compressed() {
        let cpio = format!("070701{}a.log\0one\n", "0".repeat(104));
        for (input, advice) in [
            (tar(), "a tar archive; pipe its lines in with `tar -xOf FILE |"),
            (
                gzip(&tar()),
                "a tar archive, and compressed with gzip; pipe its lines in with `tar -xOf FILE |",
            ),
            (zstd::bulk::compress(&tar(), 1).unwrap(), "`tar -xOf FILE |"),
            (b"PAR1\x15\x04\n".to_vec(), "a Parquet file; pipe its lines in with `duckdb"),
            (gzip(b"PAR1\x15\x04\n"), "a Parquet file, and compressed with gzip"),
            (gzip(&gzip(b"one\n")), "`gzip -dc FILE |"),
            (b"PK\x03\x04".to_vec(), "`unzip -p FILE |"),
            (cpio.into_bytes(), "a cpio archive"),
        ] {
            let message = read(&input).unwrap_err().to_string();
            assert!(message.contains(advice), "{message}");
        }
    }

    #[test]
    fn an_archive_is_recognised_in_a_pipe_that_delivers_it_in_pieces() {
        let archive = tar();
        let (first, rest) = archive.split_at(3);
        assert!(text(first.chain(rest), None).is_err());
    }

    #[test]
    fn text_that_resembles_an_archive_is_unchanged() {
        let mustard = format!("{}mustard{}\n", " ".repeat(256), " ".repeat(300));
        for lines in [mustard, format!("070701{}\n", "0".repeat(600)), "PAR1 is a gene\n".to_owned()] {
            assert_eq!(read(lines.as_bytes()).unwrap(), lines.as_bytes());
        }
    }

    #[test]
    fn nothing_is_read_beyond_a_first_line() {
        let mut later = &b"not typed yet"[..];
        drop(text(b"P\n".chain(&mut later), None).unwrap());
        assert_eq!(later, b"not typed yet");
    }

    proptest! {
        #[test]
        fn text_is_unchanged_also_if_it_begins_like_a_signature(text in "(BZh|PK|\\(|P\\*M)?[a-z\n]{0,12}") {
            prop_assert_eq!(read(text.as_bytes()).unwrap(), text.as_bytes());
        }

        #[test]
        fn concatenated_streams_are_read_and_a_truncated_one_fails(text in "[a-z\n]{1,200}", cut in 1..6_usize) {
            for stream in [gzip(text.as_bytes()), zstd::bulk::compress(text.as_bytes(), 1).unwrap()] {
                prop_assert_eq!(read(&stream.repeat(2)).unwrap(), text.repeat(2).into_bytes());
                prop_assert!(read(&stream[..stream.len() - cut]).is_err());
            }
        }
    }
}
