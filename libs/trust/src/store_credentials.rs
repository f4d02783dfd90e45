//! The credentials and endpoints of object stores, from the environment.

use std::ffi::OsString;

/// `object_store` also knows its keys without these prefixes, but `TOKEN` or `ENDPOINT` are meant for other
/// programs.
const PREFIXES: [&str; 3] = ["AWS_", "GOOGLE_", "AZURE_"];
/// Azure sets this for a managed identity.
const AZURE_IDENTITY: &str = "IDENTITY_ENDPOINT";

/// The variables that configure a store, under the names that `object_store` parses. It also installs the TLS
/// provider, which a client needs.
pub fn from_environment() -> Vec<(String, String)> {
    // The only built-in provider; a second call finds it installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    of_stores(std::env::vars_os())
}

fn of_stores(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<(String, String)> {
    let option = |(name, value): (OsString, OsString)| {
        let name = name.into_string().ok()?.to_ascii_uppercase();
        let value = value.into_string().ok()?;
        let is_ours = name == AZURE_IDENTITY || PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        (is_ours && !value.is_empty()).then(|| (name.to_ascii_lowercase(), value))
    };
    variables.into_iter().filter_map(option).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn only_the_stores_own_variables_count() {
        let text =
            [("TOKEN", "t"), ("REGION", "r"), ("ENDPOINT", "e"), ("AWS_TOKEN", ""), ("AWS_REGION", "eu")];
        let variables = text.map(|(name, value)| (name.into(), value.into()));
        let not_text = ("NAME".into(), OsString::from_vec(vec![0xff]));
        assert_eq!(of_stores(variables.into_iter().chain([not_text])), [("aws_region".into(), "eu".into())]);
    }
}
