//! The values of `--set`: `KEY=VALUE`, `KEY=@FILE` and `KEY=env:NAME`.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use loggos_broker::config::is_sensitive;

/// The placeholder for a secret.
const HIDDEN: &str = "***";
/// The largest file that holds a value.
const FILE_BYTES_MAX: u64 = 1 << 20;

type Settings = BTreeMap<String, String>;

/// Why a `--set` has no value. No variant holds a value that may be a password.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error("--set: '{0}' is not KEY=VALUE, as in --set num.partitions=12")]
    Malformed(String),
    #[error("--set: a TLS or SASL setting is not KEY=VALUE")]
    MalformedSecret,
    #[error("--set {key}: --dump-config has hidden this value; give @FILE or env:NAME")]
    Hidden { key: String },
    #[error("--set {key}: its environment variable is not set")]
    UnsetVariable { key: String },
    #[error("--set {key}: can't read its file: {source}; a literal @ is written @@")]
    File { key: String, source: FileError },
}

/// Why the file of a `KEY=@FILE` has no value.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("it is larger than 1 MiB")]
    TooLarge,
    #[error(transparent)]
    Encoding(#[from] loggos_trust::text::TextError),
}

/// The pairs as a map; a later pair wins. The command line was split at `;`, which some values contain.
pub fn parse(pieces: &[String]) -> Result<Settings, SettingError> {
    let is_key =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let mut pairs: Vec<(&str, String)> = Vec::new();
    for piece in pieces {
        let pair = piece.split_once('=').map(|(key, value)| (key.trim(), value));
        let starts_pair =
            pair.is_some_and(|(key, _)| is_key(key) && (key.contains('.') || key == "listeners"));
        match (pair, pairs.last_mut()) {
            // Passwords, JAAS configs and `super.users` may contain both `;` and `=`. So a piece continues
            // such a value unless it begins like a broker config: with a dotted name, or `listeners`.
            (_, Some((key, value))) if !starts_pair && (is_sensitive(key) || *key == "super.users") => {
                *value = format!("{value};{piece}");
            }
            (Some((key, value)), _) if !key.is_empty() => pairs.push((key, value.to_owned())),
            _ if is_sensitive(piece) => {
                return Err(SettingError::MalformedSecret);
            }
            _ => return Err(SettingError::Malformed(piece.clone())),
        }
    }
    Ok(pairs.into_iter().map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect())
}

/// Where a value comes from.
enum Source<'a> {
    Literal(&'a str),
    File(&'a str),
    Variable(&'a str),
}

fn source(value: &str) -> Source<'_> {
    match (value.strip_prefix('@'), value.strip_prefix("env:")) {
        (Some(escaped), _) if escaped.starts_with('@') => Source::Literal(escaped),
        (Some(path), _) => Source::File(path),
        (_, Some(name)) => Source::Variable(name),
        _ => Source::Literal(value),
    }
}

/// The settings as they were given, without the secrets.
pub fn redacted(pieces: &[String]) -> Result<Settings, SettingError> {
    let mut settings = parse(pieces)?;
    for (key, value) in &mut settings {
        if is_sensitive(key) && matches!(source(value), Source::Literal(_)) {
            HIDDEN.clone_into(value);
        }
    }
    Ok(settings)
}

/// The settings with files and variables read.
pub fn resolved(pieces: &[String]) -> Result<Settings, SettingError> {
    let mut settings = parse(pieces)?;
    for (key, value) in &mut settings {
        let key = key.clone();
        let found = match source(value) {
            Source::Literal(HIDDEN) => return Err(SettingError::Hidden { key }),
            Source::Literal(literal) => literal.to_owned(),
            Source::Variable(name) => std::env::var(name).map_err(|_| SettingError::UnsetVariable { key })?,
            Source::File(path) => read(&key, path).map_err(|source| SettingError::File { key, source })?,
        };
        *value = found.trim().to_owned();
    }
    Ok(settings)
}

/// The files of the settings that are given as `@FILE`.
pub fn files(pieces: &[String]) -> Result<BTreeMap<String, PathBuf>, SettingError> {
    let file = |(key, value): (String, String)| match source(&value) {
        Source::File(path) => Some((key, path.into())),
        _ => None,
    };
    Ok(parse(pieces)?.into_iter().filter_map(file).collect())
}

fn read(key: &str, path: &str) -> Result<String, FileError> {
    let file = std::fs::File::open(path)?;
    let mut bytes = Vec::new();
    if is_sensitive(key) && !key.contains("certificate") && file.metadata()?.permissions().mode() & 0o004 != 0
    {
        tracing::warn!(path, "every user of this machine can read the file of {key}; run chmod o-r on it");
    }

    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(FileError::TooLarge);
    }
    Ok(loggos_trust::text::decode(&bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> Vec<String> {
        text.split(';').map(str::to_owned).collect()
    }

    #[test]
    fn semicolons_stay_in_the_values_that_have_them() {
        let given = split(
            "super.users=User:a;User:CN=b.c;sasl.jaas.config=M required user_a=\"x;y=z\";;num.partitions=2",
        );
        let values: Vec<_> = resolved(&given).unwrap().into_values().collect();
        assert_eq!(values, ["2", "M required user_a=\"x;y=z\";", "User:a;User:CN=b.c"]);
        assert!(resolved(&split("num.partitions=2;oops")).is_err());
    }

    #[test]
    fn a_secret_is_read_from_a_file_as_editors_save_it_and_is_never_shown() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let given = split(&format!("a.password=@{};b.password=@@pw", file.path().display()));
        for saved in [&b"pw\n"[..], b"\xef\xbb\xbfpw\r\n", b"\xff\xfep\0w\0\r\0\n\0"] {
            std::fs::write(&file, saved).unwrap();
            assert!(resolved(&given).unwrap().into_values().eq(["pw", "@pw"]));
        }
        assert_eq!(redacted(&given).unwrap()["b.password"], HIDDEN);
        for mistake in ["a.password=@hunter2", "a.password:hunter2"] {
            assert!(!resolved(&split(mistake)).unwrap_err().to_string().contains("hunter2"));
        }
    }
}
