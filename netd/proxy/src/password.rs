//! Checks a password against a hash of `htpasswd`. Pure.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use md5::{Digest, Md5};

/// The time of the MD5 scheme grows with the password, and `htpasswd` takes no longer one.
const MAX_MD5_PASSWORD_BYTES: usize = 256;
const MD5_ROUNDS: usize = 1000;
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

pub(crate) fn verify(password: &str, hash: &str) -> bool {
    let equal =
        |one: &str, other: &str| verify_slices_are_equal(one.as_bytes(), other.as_bytes()).is_ok();
    if let Some(expected) = hash.strip_prefix("{SHA}") {
        let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, password.as_bytes());
        return equal(&data_encoding::BASE64.encode(sum.as_ref()), expected);
    }
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", scheme @ ("apr1" | "1"), salt, expected] => {
            password.len() <= MAX_MD5_PASSWORD_BYTES
                && equal(
                    &md5_crypt(password.as_bytes(), scheme, salt.as_bytes()),
                    expected,
                )
        }
        _ => bcrypt::verify(password, hash).unwrap_or(false),
    }
}

fn md5(parts: &[&[u8]]) -> [u8; 16] {
    Md5::digest(parts.concat()).into()
}

/// The MD5 scheme of crypt(3). Apache's differs only in its name.
fn md5_crypt(password: &[u8], scheme: &str, salt: &[u8]) -> String {
    let mut start = [password, format!("${scheme}$").as_bytes(), salt].concat();
    start.extend(
        md5(&[password, salt, password])
            .iter()
            .cycle()
            .take(password.len()),
    );
    let mut length = password.len();
    while length > 0 {
        start.push(if length % 2 == 1 { 0 } else { password[0] });
        length /= 2;
    }

    let mut sum = md5(&[&start]);
    for round in 0..MD5_ROUNDS {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let salt = if round.is_multiple_of(3) { &[] } else { salt };
        let again = if round.is_multiple_of(7) {
            &[]
        } else {
            password
        };
        sum = md5(&[first, salt, again, last]);
    }

    let groups: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    let mut text = String::new();
    for group in groups {
        let bits = group
            .iter()
            .fold(0, |bits, at| (bits << 8) | usize::from(sum[*at]));
        text.extend(
            (0..=group.len()).map(|digit| char::from(ALPHABET[(bits >> (6 * digit)) & 63])),
        );
    }
    text
}
