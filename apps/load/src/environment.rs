//! The environment variables of a load into an object store. Pure.

use std::ffi::OsString;
use std::path::PathBuf;

/// `object_store` also knows its keys without these prefixes, but `TOKEN` or `ENDPOINT` are meant for other
/// programs.
const PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];
/// Azure sets this for a managed identity.
const AZURE_IDENTITY: &str = "IDENTITY_ENDPOINT";
/// Unlike `/tmp`, this is on a disk and not in memory.
const LARGE_TEMPORARY_FILES: &str = "/var/tmp";

/// The variables that configure a store, under the names that `object_store` parses.
pub fn store_options(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let option = |(name, value): (OsString, OsString)| {
        let (name, value) = (name.into_string().ok()?.to_ascii_uppercase(), value.into_string().ok()?);
        let is_ours = name == AZURE_IDENTITY || PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        (is_ours && !value.is_empty()).then(|| (name.to_ascii_lowercase(), value))
    };
    variables.into_iter().filter_map(option).collect()
}

/// Where files are prepared, given the value of `TMPDIR`: the first of these that can be written.
pub fn staging_directories(tmpdir: Option<OsString>) -> Vec<PathBuf> {
    match tmpdir.filter(|value| !value.is_empty()) {
        Some(chosen) => vec![chosen.into()],
        None => vec![LARGE_TEMPORARY_FILES.into(), "/tmp".into()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn only_the_stores_own_variables_count() {
        let text =
            [("TOKEN", "t"), ("REGION", "r"), ("ENDPOINT", "e"), ("AWS_TOKEN", ""), ("AWS_REGION", "eu")];
        let variables = text.map(|(name, value)| (name.into(), value.into()));
        let not_text = ("NAME".into(), OsString::from_vec(vec![0xff]));
        assert_eq!(
            store_options(variables.into_iter().chain([not_text])),
            [("aws_region".into(), "eu".into())]
        );
    }

    #[test]
    fn files_are_prepared_on_a_disk_unless_tmpdir_is_set() {
        assert_eq!(staging_directories(None)[0], PathBuf::from("/var/tmp"));
        assert_eq!(staging_directories(Some("/big".into())), [PathBuf::from("/big")]);
    }
}
