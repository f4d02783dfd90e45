//! PEM (P). Line breaks carry no meaning here, since properties files and environment variables lose them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::contents::{Contents, Unlock};
use super::pkcs12;

pub const BEGIN: &str = "-----BEGIN ";
const LINE_BYTES: usize = 48;

/// Decodes the certificates and keys of a text, and skips everything else.
pub fn decode(text: &str, unlock: Unlock<'_>) -> Result<Contents, String> {
    let mut contents = Contents::default();
    for (number, block) in (1..).zip(text.split(BEGIN).skip(1)) {
        let cut_short = || format!("PEM block {number} has no END line");
        let (label, rest) = block.split_once("-----").ok_or_else(cut_short)?;
        let (body, _) = rest.split_once("-----END ").ok_or_else(cut_short)?;
        let der = || from_base64(body).ok_or_else(|| format!("PEM block {number} is not valid Base64"));
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => contents.certificates.push(der()?.into()),
            "PKCS7" => return Err("it is PKCS#7: convert it with `openssl pkcs7 -print_certs`".to_owned()),
            _ if !unlock.with_keys => {}
            _ if body.contains("DEK-Info:") => return Err(pkcs12::CONVERT_KEY.to_owned()),
            "ENCRYPTED PRIVATE KEY" => contents.keys.extend(pkcs12::decrypt_key(&der()?, unlock)?),
            // Labels are often wrong, so the content decides between PKCS#8, PKCS#1 and SEC1.
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                let key = PrivateKeyDer::try_from(der()?);
                contents.keys.push(key.map_err(|_| format!("PEM block {number} is not a private key"))?);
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
    let lines: Vec<String> = der.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("{BEGIN}CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
