//! Keeps a client's settings current while its configuration file and its stores are replaced.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::error::SettingsError;
use super::properties::Properties;
use super::settings::Settings;
use crate::keystore::{FileWatch, read_file};

/// A failed reload is repeated this often, since it may lack a file that is not watched yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Where properties come from.
#[derive(Clone)]
pub enum Origin {
    File(PathBuf),
    Given(Properties),
}

pub struct Reloader {
    origin: Origin,
    pub properties: Properties,
    settings: Settings,
    file: FileWatch,
    stores: FileWatch,
    retry_at: Option<Instant>,
}

impl Reloader {
    pub fn load(origin: Origin) -> Result<Self, SettingsError> {
        let (file, properties) = match &origin {
            Origin::File(path) => (FileWatch::new(vec![path.clone()]), read(path)?),
            Origin::Given(properties) => (FileWatch::default(), properties.clone()),
        };
        let stores = FileWatch::new(locations(&properties).map(|(_, path)| path.to_owned()).collect());
        Ok(Self { settings: Settings::of(&properties)?, origin, properties, file, stores, retry_at: None })
    }

    /// The newest settings that could be loaded.
    pub fn current(&mut self) -> Settings {
        let has_file_changed = self.file.changed();
        let have_stores_changed = self.stores.changed();
        if has_file_changed || have_stores_changed || self.retry_at.is_some_and(|at| at <= Instant::now()) {
            match self.reload() {
                Ok(reloaded) => *self = reloaded,
                Err(error) => {
                    tracing::warn!("the changed client config is not used, the previous one stays: {error}");
                    self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
                }
            }
        }

        self.settings.clone()
    }

    fn reload(&self) -> Result<Self, SettingsError> {
        let reloaded = Self::load(self.origin.clone())?;
        let old = &self.settings;
        let new = &reloaded.settings;
        // A file that is being written looks like one for plain connections.
        if new.tls.is_none() && (old.tls.is_some() || old.sasl.is_some() && new.sasl.is_none()) {
            return Err(SettingsError::Downgrade);
        }
        Ok(reloaded)
    }
}

/// A relative path counts from the working directory, as in other clients; if nothing is there, from the
/// file.
fn read(path: &Path) -> Result<Properties, SettingsError> {
    let written = Properties::parse(&read_file(path)?)?;
    let mut resolved = written.clone();
    for (key, location) in locations(&written) {
        let beside = path.with_file_name(location);
        if !location.exists() && beside.exists() {
            resolved.set(key, &beside.to_string_lossy());
        }
    }
    Ok(resolved)
}

fn locations(properties: &Properties) -> impl Iterator<Item = (&str, &Path)> {
    let keys = properties.keys().filter(|key| key.ends_with(".location"));
    keys.filter_map(|key| Some((key, Path::new(properties.get(key)?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_is_used_unless_it_is_incomplete() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.password=x\nsasl.username=";
        let mut reloader = Reloader::load(Origin::File(file.path().to_owned())).expect("plain");
        for (text, user) in
            [(&*format!("{login}a"), "a"), ("", "a"), (login, "a"), (&format!("{login}bb"), "bb")]
        {
            std::fs::write(&file, text).expect("written");
            assert_eq!(reloader.current().sasl.expect(text).user(), Some(user));
        }
    }
}
