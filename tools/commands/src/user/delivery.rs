//! Writes a user's files. They get temporary names before the cluster is changed, and are renamed after: no
//! password is set that could not be saved, and no working file is replaced by one that does not work.

use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use clap::Args;
use loggos_client::ClientError;
use loggos_runtime::exit::Failure;
use loggos_runtime::private_file::write_private;
use loggos_runtime::terminal;
use loggos_trust::password::Password;

use super::own_settings;
use super::profile::{File, Format, Profile};

/// Which files to write.
#[derive(Args)]
pub struct Destination {
    /// The clients to write a file for [default: java]
    #[arg(long = "for", value_enum, value_name = "CLIENTS", value_delimiter = ',', ignore_case = true)]
    formats: Vec<Format>,

    /// The file or directory to write to, or - for stdout [default: the current directory]
    #[arg(long, short, value_name = "PATH")]
    output: Option<PathBuf>,
}

/// Files that wait under temporary names, and are removed if the cluster stays unchanged.
pub struct Delivery {
    files: Vec<File>,
    to_stdout: bool,
}

impl Destination {
    /// Prepares the files of `profile`.
    pub fn stage(&self, profile: &Profile, default: Format) -> Result<Delivery, Failure> {
        let formats = if self.formats.is_empty() { &[default] } else { &self.formats[..] };
        let to_stdout = self.output.as_deref() == Some(Path::new("-"));
        let output = std::path::absolute(self.output.as_deref().unwrap_or(Path::new(".")))?;
        if !output.is_dir() && (formats.len() > 1 || output.exists() && !output.is_file()) {
            return Err(Failure::Usage(
                "--output must be a directory, or for one format a regular file or -".to_owned(),
            ));
        }

        let stem = profile.user.replace(|next: char| !next.is_alphanumeric() && !"-.@".contains(next), "_");
        let mut files = Vec::new();
        for format in formats {
            let path = if output.is_dir() {
                output.join(format!("{stem}.{}", format.extension()))
            } else {
                output.clone()
            };
            let mut of_format = profile.files(*format, &path).map_err(Failure::usage)?;
            if !to_stdout && *format != Format::Prometheus {
                keep_own_settings(&mut of_format[0])?;
            }
            files.extend(of_format);
        }

        // Several formats can refer to the same PEM files.
        files.sort_by(|one, other| other.path.cmp(&one.path));
        files.dedup_by(|one, other| one.path == other.path);
        if to_stdout && files.len() > 1 {
            return Err(Failure::Usage(
                "--output: these clients need several files; name a directory".to_owned(),
            ));
        }

        Delivery::stage(files, to_stdout)
    }
}

impl Delivery {
    /// Writes the files under their temporary names.
    pub fn stage(files: Vec<File>, to_stdout: bool) -> Result<Self, Failure> {
        let delivery = Self { files, to_stdout };
        for file in delivery.on_disk() {
            write_private(&staged(file), &file.bytes()).map_err(|error| unwritten(file, &error))?;
        }
        Ok(delivery)
    }

    /// Fails if a file with other content would be replaced.
    pub fn check_no_overwrite(&self) -> Result<(), Failure> {
        let is_same = |file: &File| std::fs::read(&file.path).is_ok_and(|old| old == *file.bytes());
        match self.on_disk().iter().find(|file| file.path.exists() && !is_same(file)) {
            Some(file) => {
                Err(Failure::Usage(format!("{} exists: remove it, or use --output", file.path.display())))
            }
            None => Ok(()),
        }
    }

    /// Puts the files in place, and prints `summary` and their names.
    pub fn deliver(mut self, summary: &str) -> Result<(), Failure> {
        if self.to_stdout {
            self.print_files().map_err(|error| {
                Failure::Failed(format!(
                    "can't print the new login: {error}; `loggos user renew` makes another"
                ))
            })?;
            return Ok(writeln!(terminal::Escaping(io::stderr()), "{summary}")?);
        }

        // The files may hold the only copy of a password that is now set, so `drop` must not remove them.
        let files = std::mem::take(&mut self.files);
        let mut failures = Vec::new();
        for file in &files {
            if let Err(error) = replace(file) {
                failures.push(format!("{}: {error}", pending_rename(file)));
            }
        }
        if !failures.is_empty() {
            return Err(Failure::Listed(format!("{summary}; rename these files yourself"), failures));
        }

        let mut out = terminal::stdout();
        let here = std::env::current_dir().unwrap_or_default();
        writeln!(out, "{summary}")?;
        for File { path, purpose, .. } in &files {
            writeln!(out, "wrote {}: {purpose}", path.trim_prefix(&here).display())?;
        }
        Ok(())
    }

    /// Reports that storing the login failed. Keeps the files if the cluster may have stored it even so.
    pub fn fail(&mut self, error: ClientError) -> Failure {
        if self.to_stdout || !error.outcome_unknown() {
            return error.into();
        }

        let kept = std::mem::take(&mut self.files);
        let message = format!("{error}; if the new login works, rename these files yourself");
        Failure::Listed(message, kept.iter().map(pending_rename).collect())
    }

    fn print_files(&self) -> io::Result<()> {
        let mut out = io::stdout().lock();
        self.files.iter().try_for_each(|file| out.write_all(&file.bytes()))?;
        out.flush()
    }

    fn on_disk(&self) -> &[File] {
        if self.to_stdout { &[] } else { &self.files }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        for file in self.on_disk() {
            // `deliver` and `fail` have taken the files whose login may be in use.
            let _ = std::fs::remove_file(staged(file));
        }
    }
}

/// Adds to a new file of properties what its user has added to the one that it will replace.
fn keep_own_settings(file: &mut File) -> Result<(), Failure> {
    let unreadable = |error: &dyn std::fmt::Display| {
        let path = file.path.display();
        Failure::Usage(format!("can't keep the settings of {path}: {error}; remove it, or use --output"))
    };
    let old = match std::fs::read(&file.path) {
        Ok(old) => old,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(unreadable(&error)),
    };

    let old =
        Password::from(loggos_trust::text::decode_properties(&old).map_err(|error| unreadable(&error))?);
    file.text = own_settings::carry_over(old.expose(), file.text.expose()).into();
    Ok(())
}

/// Keeps the old file's owner and permissions, if this process is allowed to.
fn replace(file: &File) -> io::Result<()> {
    if let Ok(old) = file.path.metadata()
        && old.is_file()
        && chown(staged(file), Some(old.uid()), Some(old.gid())).is_ok()
    {
        std::fs::set_permissions(staged(file), old.permissions())?;
    }
    std::fs::rename(staged(file), &file.path)
}

fn staged(file: &File) -> PathBuf {
    file.path.with_added_extension(format!("{}.tmp", std::process::id()))
}

fn pending_rename(file: &File) -> String {
    format!("{} to {}", staged(file).display(), file.path.display())
}

fn unwritten(file: &File, error: &io::Error) -> Failure {
    Failure::Failed(format!("can't write {}: {error}", file.path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_rename_keeps_the_password_and_says_where() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("user.properties");
        let file = File {
            path: path.clone(),
            text: "password".into(),
            encoding: encoding_rs::UTF_8,
            purpose: "a test",
        };
        let kept = staged(&file);
        let delivery = Delivery::stage(vec![file], false).unwrap();
        std::fs::create_dir(path).unwrap();

        let Err(Failure::Listed(_, lines)) = delivery.deliver("created") else {
            panic!("a file can't replace a directory")
        };
        assert!(lines[0].contains(kept.to_str().unwrap()));
        assert_eq!(std::fs::read_to_string(&kept).unwrap(), "password");
        assert_eq!(kept.metadata().unwrap().mode() & 0o077, 0);
    }
}
