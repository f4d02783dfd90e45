//! `loggos user refresh`: puts the current authority into files that `loggos user` wrote. The cluster keeps
//! no passwords, so it can't write such a file anew; everything else in the file stays as it is.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use loggos_client::Security;
use loggos_runtime::credentials::Credentials;
use loggos_runtime::exit::Failure;
use loggos_runtime::telemetry::complain;
use loggos_trust::client::ClientConfigFile;
use loggos_trust::client::properties::{Properties, escape};
use loggos_trust::text;

use super::delivery::Delivery;
use super::issue;
use super::profile::{AUTHORITY, CERTIFICATE, File, JAVA_AUTHORITY, JAVA_CERTIFICATE, beside};

/// How long a file's broker has to show its certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of `loggos user refresh`.
#[derive(Args)]
pub struct Options {
    /// Files of `loggos user create`, for any kind of client
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,

    /// The authority to trust [default: that of the data directory, or of --client-config]
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,

    #[command(flatten)]
    credentials: Credentials,
}

/// Checks all files, and then replaces them.
pub async fn run(options: &Options) -> Result<(), Failure> {
    let authority = issue::authority(options.ca.as_deref(), &options.credentials.resolve()?)?;
    let authority = authority.ok_or_else(|| {
        Failure::Usage(
            "give the cluster's ca.pem with --ca FILE, or use --data-dir DIR on a server".to_owned(),
        )
    })?;

    let mut files = Vec::<File>::new();
    for path in &options.files {
        let file = refreshed(path, &authority).await?;
        if files.iter().all(|other| other.path != file.path) {
            files.push(file);
        }
    }

    Delivery::stage(files, false)?.deliver("the logins are unchanged")
}

/// The file that holds the authority of the client config at `path`, with the new one in it.
async fn refreshed(path: &Path, authority: &str) -> Result<File, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::Failed(format!("{}: {why}; nothing was changed", path.display()))
    };
    let bytes = std::fs::read(path).map_err(|error| failed(&error))?;
    let text = text::decode_utf8_or_latin1(&bytes).map_err(|error| failed(&error))?;

    let referenced_file = |extension| {
        let file = PathBuf::from(beside(path, extension));
        let is_named = file.file_name().is_some_and(|name| text.contains(&*name.to_string_lossy()));
        is_named.then_some(file)
    };
    let (target, new_text) = match (with_authority(&text, authority), referenced_file(AUTHORITY)) {
        (Some(new_text), _) => (path.to_owned(), new_text),
        (None, Some(pem_file)) => (pem_file, authority.to_owned()),
        (None, None) => return Err(failed(&"it has no authority that `loggos user` wrote")),
    };

    if let Some(why) = mismatch(&text, authority).await {
        return Err(failed(&format_args!(
            "its broker doesn't fit this authority ({why}); name the right one with --ca"
        )));
    }
    if text.contains(JAVA_CERTIFICATE) || referenced_file(CERTIFICATE).is_some() {
        complain(&format!(
            "{}: a certificate from before a rotation ends with it; `loggos user renew NAME --certificate` issues another",
            path.display()
        ));
    }

    // Renaming must not replace a link.
    let path =
        target.canonicalize().map_err(|error| failed(&format_args!("{}: {error}", target.display())))?;
    // A PEM file beside the config is ASCII, which every such encoding saves alike.
    let encoding = text::utf8_or_latin1(&bytes);
    Ok(File { path, text: new_text.into(), encoding, purpose: "it has the current authority" })
}

/// A properties file with this value for each of its embedded authorities; `None` if it has none.
fn with_authority(text: &str, authority: &str) -> Option<String> {
    let mut lines = text.split_inclusive('\n');
    let mut new_text = String::new();
    let mut has_authority = false;
    while let Some(mut line) = lines.next() {
        let is_authority = |key: &&str| key.trim_end().ends_with(JAVA_AUTHORITY) && !key.contains(['#', '!']);
        let Some(key) = line.split_once('=').map(|(key, _)| key).filter(is_authority) else {
            new_text += line;
            continue;
        };

        new_text += &format!("{key}={}\n", escape(authority));
        has_authority = true;

        // The old value may continue on further lines.
        while line.trim_end().ends_with('\\') {
            line = lines.next().unwrap_or_default();
        }
    }
    has_authority.then_some(new_text)
}

/// Why the first broker of a file fails the handshake with this authority, as one of another cluster does, or
/// one with its own certificate. A broker that can't be reached from here proves nothing.
async fn mismatch(text: &str, authority: &str) -> Option<String> {
    let mut file = ClientConfigFile::default();
    file.properties = Properties::parse(text.as_bytes()).ok()?;
    let address = file.bootstrap()?.split(',').next()?.to_owned();
    let security =
        Security::from_properties(&[("security.protocol", "SSL"), ("ssl.ca.pem", authority)]).ok()?;

    let handshake = async {
        let socket = loggos_dial::connect(&address, HANDSHAKE_TIMEOUT).await.ok()?;
        security.settings().wrap(socket, &address).await.err().map(|error| format!("{address}: {error}"))
    };
    loggos_dial::timeout(HANDSHAKE_TIMEOUT, handshake).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_keeps_its_letters_in_each_encoding() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("client.properties");
        let utf8 = |pem: &str| format!("{JAVA_AUTHORITY}={pem}\nsasl.password=zoë\r\n");
        let latin1 = |pem: &str| Vec::from_iter(utf8(pem).chars().map(|letter| letter as u8));
        let utf16 = format!("\u{feff}{}", utf8("old")).encode_utf16().flat_map(u16::to_le_bytes).collect();

        for (old, new) in [
            (utf8("old").into_bytes(), utf8("new").into_bytes()),
            (latin1("old"), latin1("new")),
            (utf16, utf8("new").into_bytes()),
        ] {
            std::fs::write(&path, old).unwrap();
            assert_eq!(*refreshed(&path, "new").await.unwrap().bytes(), new);
        }
    }

    #[test]
    fn only_the_authorities_change() {
        let file = |pem| {
            let line = format!("{JAVA_AUTHORITY}={}", escape(pem));
            format!("#{JAVA_AUTHORITY}=x\n{line}\nacks=all\r\nproducer.{line}\nlast=1")
        };
        assert_eq!(with_authority(&file("old\nlines\n"), "new\nones"), Some(file("new\nones")));
        assert_eq!(with_authority("ssl.truststore.location=a.jks\n", "new"), None);
    }
}
