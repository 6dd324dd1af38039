//! The keys that follow from the one password of a repository.
//!
//! Whoever opens a restic repository reads all of it. So workers open it with a second password, which is derived from the
//! user's, and the cluster's state is encrypted once more before restic sees it. Neither key leads back to the user's
//! password, which only managers have.

use std::io::Read;
use std::num::NonZeroU32;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};

use super::BackupError;

/// The start of a sealed state. The number is that of its format.
const MAGIC: &[u8] = b"skep sealed state 1\n";
/// A worker can test guesses of the user's password against both keys, so each guess has to be slow. Part of the format.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
const SALT_LEN: usize = 32;

fn derive(password: &str, purpose: &[u8], salt: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let salt = [purpose, salt].concat();
    pbkdf2::derive(
        PBKDF2_HMAC_SHA256,
        ITERATIONS,
        &salt,
        password.as_bytes(),
        &mut key,
    );
    key
}

/// Returns the password with which workers open the repository that has this ID.
pub(super) fn worker_password(password: &str, repository: &str) -> String {
    let key = derive(password, b"skep workers 1\n", repository.as_bytes());
    key.map(|byte| format!("{byte:02x}")).concat()
}

fn cipher(password: &str, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = UnboundKey::new(&AES_256_GCM, &derive(password, MAGIC, salt)).ok()?;
    // Each salt gives another key, which encrypts one message.
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    Some((LessSafeKey::new(key), nonce))
}

/// Encrypts the cluster's state. It is compressed first, because restic cannot compress it afterwards.
pub(super) fn seal(password: &str, state: &[u8]) -> Result<Vec<u8>, BackupError> {
    let salt: [u8; SALT_LEN] = rand::random();
    let sealed = || {
        let mut bytes = Vec::new();
        DeflateEncoder::new(state, Compression::fast())
            .read_to_end(&mut bytes)
            .ok()?;
        let (key, nonce) = cipher(password, &salt)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
            .ok()?;
        Some([MAGIC, &salt, &bytes].concat())
    };
    sealed().ok_or_else(|| BackupError::Failed("cannot encrypt the cluster's state".to_owned()))
}

/// Returns the state that [`seal`] has encrypted, or `None` if it has another password or was changed.
pub(super) fn open(password: &str, sealed: &[u8]) -> Option<Vec<u8>> {
    let (salt, rest) = sealed.strip_prefix(MAGIC)?.split_at_checked(SALT_LEN)?;
    let (key, nonce) = cipher(password, salt)?;
    let mut bytes = rest.to_vec();
    let compressed = key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
    let mut state = Vec::new();
    DeflateDecoder::new(&*compressed)
        .read_to_end(&mut state)
        .ok()?;
    Some(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_of_the_user_opens_an_unchanged_state() {
        let mut sealed = seal("sesame", b"the key of the CA").unwrap();
        assert_eq!(open("sesame", &sealed).unwrap(), b"the key of the CA");

        // Repositories have a key for it, so it must never change.
        let of_workers = worker_password("sesame", "abc");
        assert_eq!(
            of_workers,
            "a9cc302bf78290e899073018e1d53e1d3a4261564722d81b0dc10760907d57f8"
        );
        assert_eq!(open(&of_workers, &sealed), None);

        *sealed.last_mut().unwrap() ^= 1;
        assert_eq!(open("sesame", &sealed), None);
    }
}
