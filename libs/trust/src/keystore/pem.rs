//! PEM. Line breaks carry no meaning here, since properties files and environment variables lose them. Pure.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::PrivateKeyDer;

use super::contents::{Contents, Unlock};
use super::error::Problem;
use super::pkcs12;

pub const BEGIN: &str = "-----BEGIN ";

/// Decodes the certificates and keys of a text, and skips everything else.
pub fn decode(text: &str, unlock: Unlock<'_>) -> Result<Contents, Problem> {
    let mut contents = Contents::default();
    for (number, block) in (1..).zip(text.split(BEGIN).skip(1)) {
        let (label, rest) = block.split_once("-----").ok_or(Problem::TruncatedPem(number))?;
        let (body, _) = rest.split_once("-----END ").ok_or(Problem::TruncatedPem(number))?;
        let der = || from_base64(body).ok_or(Problem::InvalidBase64(number));
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => contents.certificates.push(der()?.into()),
            "PKCS7" => return Err(Problem::Pkcs7),
            _ if !unlock.with_keys => {}
            _ if body.contains("DEK-Info:") => return Err(Problem::ObsoleteEncryption),
            "ENCRYPTED PRIVATE KEY" => contents.keys.extend(pkcs12::decrypt_key(&der()?, unlock)?),
            // Labels are often wrong, so the content decides between PKCS#8, PKCS#1 and SEC1.
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                let key = PrivateKeyDer::try_from(der()?);
                contents.keys.push(key.map_err(|_| Problem::InvalidKey(number))?);
            }
            _ => {}
        }
    }
    Ok(contents)
}

/// Decodes Base64 that is broken up by white space or by a literal `\n`.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    let compact: String = text.replace(r"\n", "").replace(r"\r", "").split_whitespace().collect();
    BASE64_STANDARD.decode(compact).ok()
}

/// A certificate as PEM.
pub fn certificate_to_pem(der: &[u8]) -> String {
    to_pem("CERTIFICATE", der)
}

/// One PEM block with this label.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}
