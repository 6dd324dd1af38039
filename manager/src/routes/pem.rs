//! Checks the certificates of routes, and signs those of the internal CA. That CA is separate from the one for nodes.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use skep_proto::channel::BACKDATED;
use skep_proto::file::Content;
use skep_proto::route::DEFAULT_CERTIFICATE;
use skep_proto::text::decode_lossy;
use skep_proto::time::WallTime;
use x509_parser::extensions::GeneralName;

use crate::state::Issued;

const DAY: Duration = Duration::from_secs(24 * 3600);
const ROOT_DAYS: u32 = 20 * 365;
const LEAF_DAYS: u32 = 90;
const MAX_PEM_BYTES: usize = 64 << 10;
const NO_CERTIFICATE: &str = "there is no certificate in PEM";
const NO_KEY: &str = "there is no unencrypted private key in PEM";

/// Puts each marker on a line of its own, because a parser skips a block whose marker does not start its line. Files that
/// a user has joined may lack a final newline, and each may bring its byte-order mark.
pub(crate) fn normalized(pem: &[u8]) -> String {
    let (text, _) = decode_lossy(pem);
    let text = text
        .replace('\u{feff}', "")
        .replace("-----BEGIN ", "\n-----BEGIN ");
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Reads all certificates of a file, or none: clients would not trust a chain that lacks one.
pub(crate) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = normalized(pem);
    let is_valid = |der: &CertificateDer<'_>| x509_parser::parse_x509_certificate(der).is_ok();
    let blocks = CertificateDer::pem_slice_iter(text.as_bytes());
    let chain = Vec::from_iter(blocks.map_while(Result::ok).take_while(is_valid));

    // Each has two markers, of which a damaged one may have lost one. A part in UTF-16 hides them from the parser.
    let markers = text.replace('\0', "").matches("CERTIFICATE-----").count();
    if markers == 0 {
        return Err(NO_CERTIFICATE.to_owned());
    }
    if markers != 2 * chain.len() {
        return Err(format!(
            "only {} of its {} certificates can be read; each must be complete, in PEM and in ASCII",
            chain.len(),
            markers.div_ceil(2)
        ));
    }
    Ok(chain)
}

pub(crate) fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(normalized(pem).as_bytes()).map_err(|_| NO_KEY.to_owned())
}

/// The host names of the first certificate, in lower case.
pub(crate) fn names(pem: &[u8]) -> Vec<String> {
    let chain = certificates(pem).unwrap_or_default();
    let leaf = chain
        .first()
        .and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let Some((_, leaf)) = leaf else {
        return Vec::new();
    };
    let extension = leaf.subject_alternative_name().ok().flatten();
    let mut names = Vec::new();
    for name in extension.into_iter().flat_map(|it| &it.value.general_names) {
        if let GeneralName::DNSName(name) = name {
            names.push(name.to_ascii_lowercase());
        }
    }
    names
}

/// Decodes the key for external account binding. CAs hand it out in base64url, and some with padding.
pub(crate) fn account_key(file: &[u8]) -> Result<Vec<u8>, String> {
    let (text, _) = decode_lossy(file);
    let text: String = text.split_whitespace().collect();
    let text = text
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let key = data_encoding::BASE64URL_NOPAD.decode(text.as_bytes()).ok();
    key.filter(|key| !key.is_empty())
        .ok_or_else(|| "it must hold only the CA's HMAC key, in base64url and in ASCII".to_owned())
}

/// Checks that `pem` has a current certificate for `host`, and its key. The default certificate may have any name.
pub(crate) fn check(host: &str, pem: Content, wall: WallTime) -> Result<Issued, String> {
    if pem.bytes().len() > MAX_PEM_BYTES {
        return Err("the chain and the key are larger than 64 KiB".to_owned());
    }
    let chain = certificates(pem.bytes())?;
    let leaf = chain
        .first()
        .and_then(|it| x509_parser::parse_x509_certificate(it).ok());
    let (_, leaf) = leaf.ok_or(NO_CERTIFICATE)?;
    let key = private_key(pem.bytes())?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    CertifiedKey::from_der(chain.clone(), key, &provider)
        .map_err(|error| format!("the key does not fit the first certificate: {error}"))?;
    let wildcard = skep_proto::route::wildcard_of(host);
    let covers = |name: &String| name == host || Some(name) == wildcard.as_ref();
    if host != DEFAULT_CERTIFICATE && !names(pem.bytes()).iter().any(covers) {
        return Err(format!(
            "the certificate has no subject alternative name for {host}"
        ));
    }
    let validity = leaf.validity();
    let [from, until] = [validity.not_before, validity.not_after]
        .map(|it| WallTime::from_unix_millis(u64::try_from(it.timestamp()).unwrap_or(0) * 1000));
    let ahead = Duration::from_millis(from.unix_millis().saturating_sub(wall.unix_millis()));
    if until <= wall || ahead > BACKDATED {
        return Err(format!(
            "the certificate is valid only from {} to {}",
            validity.not_before, validity.not_after
        ));
    }
    let pem = Content::new(normalized(pem.bytes()).into());
    Ok(Issued::new(pem, from, until))
}

fn params(subject: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let (mut params, now) = (CertificateParams::new(hosts)?, SystemTime::now());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    (params.not_before, params.not_after) = ((now - BACKDATED).into(), (now + DAY * days).into());
    Ok(params)
}

/// Returns the certificate and the key of a new internal CA.
pub(crate) fn new_root() -> Result<Content, rcgen::Error> {
    let mut params = params(
        &format!("skep routes {:08x}", rand::random::<u32>()),
        Vec::new(),
        ROOT_DAYS,
    )?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    Ok(Content::new(
        (params.self_signed(&key)?.pem() + &key.serialize_pem()).into(),
    ))
}

/// Splits the result of [`new_root`].
pub(crate) fn split_root(root: &Content) -> Option<(&str, &str)> {
    let text = str::from_utf8(root.bytes()).ok()?;
    Some(text.split_at(text.rfind("-----BEGIN")?))
}

pub(crate) fn sign(root: &Content, host: &str) -> Result<Content, rcgen::Error> {
    let (certificate, key) = split_root(root).unwrap_or_default();
    let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
    let mut params = params("skep route", vec![host.to_owned()], LEAF_DAYS)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    Ok(Content::new(
        (params.signed_by(&key, &issuer)?.pem() + &key.serialize_pem()).into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_key_is_read_as_people_save_it() {
        for text in ["-_8", "-_8=\r\n", "\u{feff}+/8=", " -_\n8 "] {
            assert_eq!(
                account_key(text.as_bytes()),
                Ok(vec![0xfb, 0xff]),
                "{text:?}"
            );
        }
        assert_eq!(account_key(b"\xff\xfe-\0_\x008\0"), Ok(vec![0xfb, 0xff]));
        for text in ["", "key: -_8", "-\0_\0"] {
            assert!(account_key(text.as_bytes()).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_joined_chain_is_served_whole_or_refused() {
        let root = new_root().unwrap();
        let signed = sign(&root, "a.test").unwrap();
        let ((leaf, key), (issuer, _)) = (split_root(&signed).unwrap(), split_root(&root).unwrap());
        let served = |parts: [&str; 3]| {
            let issued = check(
                "a.test",
                Content::new(parts.concat().into()),
                WallTime::now(),
            )?;
            // As a proxy reads it.
            Ok::<_, String>(
                CertificateDer::pem_slice_iter(issued.pem.bytes())
                    .flatten()
                    .count(),
            )
        };

        for parts in [
            [leaf.trim_end(), issuer.trim_end(), key],
            [leaf, &format!("\u{feff}{issuer}"), key],
            [leaf, &issuer.replace('\n', " \r\n  "), key],
        ] {
            assert_eq!(served(parts), Ok(2), "{parts:?}");
        }

        let wide = String::from_iter(issuer.chars().flat_map(|letter| [letter, '\0']));
        for damaged in [
            &issuer[..200],
            &issuer[200..],
            &issuer.replacen("MII", "", 1),
            &wide,
        ] {
            let error = served([leaf, key, damaged]).unwrap_err();
            assert!(error.contains("only 1 of its 2"), "{damaged}: {error}");
        }
    }

    #[test]
    fn a_certificate_needs_its_host_its_key_and_its_time() {
        let (root, now) = (new_root().unwrap(), WallTime::now());
        let signed = sign(&root, "*.a.test").unwrap();
        let ((chain, key), (public, other_key)) =
            (split_root(&signed).unwrap(), split_root(&root).unwrap());
        assert!(!public.contains("KEY"));
        for (host, parts, wall, expected) in [
            ("b.a.test", [chain, key], now, "accepted"),
            ("*.a.test", [key, chain], now, "accepted"),
            ("a.test", [chain, key], now, "no subject alternative name"),
            ("b.a.test", [chain, other_key], now, "does not fit"),
            ("b.a.test", [chain, ""], now, "no unencrypted private key"),
            ("b.a.test", ["", key], now, "no certificate"),
            (
                "b.a.test",
                [chain, key],
                WallTime::from_unix_millis(0),
                "valid only",
            ),
            (
                "b.a.test",
                [chain, key],
                WallTime::from_unix_millis(u64::MAX),
                "valid only",
            ),
        ] {
            let result = check(host, Content::new(parts.concat().into()), wall).err();
            assert!(
                result.as_deref().unwrap_or("accepted").contains(expected),
                "{expected}: {result:?}"
            );
        }
    }
}
