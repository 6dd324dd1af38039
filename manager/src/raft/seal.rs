//! Encryption at rest. A manager's key is never used directly: each log run and each snapshot derives its own key from
//! a random salt and uses a message counter as the nonce, so that no nonce is reused, even after truncation or in a
//! recycled segment.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use tokio::sync::watch;
use zeroize::Zeroizing;

/// No encryption.
pub(crate) const CIPHER_PLAIN: u8 = 0;
/// AES-256-GCM with a derived key and a counter nonce; a 16-byte tag is appended.
pub(crate) const CIPHER_AES_256_GCM: u8 = 1;

/// Salt of a derived key.
pub(crate) type SaltBytes = [u8; 32];

/// Why encryption or decryption failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SealError {
    #[error("it is encrypted and this manager has no key for it: put back the key file")]
    NoKey,
    #[error(
        "it was encrypted with another key, or altered: put back the key file it was made with"
    )]
    WrongKey,
    #[error("cipher {0} is not known: written by a newer skep, upgrade this manager")]
    UnknownCipher(u8),
    #[error("the cryptographic library returned an error")]
    Refused,
}

/// A manager's key for encrypting data on disk.
#[derive(Clone)]
pub struct Key(Zeroizing<[u8; 32]>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(..)")
    }
}

impl Key {
    /// Creates a key from 32 bytes.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Generates a random key.
    pub(crate) fn draw() -> io::Result<Self> {
        let mut bytes = Zeroizing::new([0; 32]);
        random(&mut *bytes)?;
        Ok(Self(bytes))
    }

    /// Returns the key's bytes.
    pub(crate) fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// A manager's data encryption keys, newest first: the first encrypts, and the others decrypt older data. With no keys,
/// data is stored in plaintext.
pub(crate) type Keys = watch::Receiver<Vec<Key>>;

/// Encrypts and decrypts the messages of one run or one snapshot.
pub(crate) struct Sealer(Vec<LessSafeKey>);

impl Sealer {
    /// Creates the sealer for `salt`. It encrypts with the first of `keys` and decrypts with any.
    pub(crate) fn new(keys: &[Key], salt: &SaltBytes, purpose: &[u8]) -> Result<Self, SealError> {
        let (salt, label) = (Salt::new(HKDF_SHA256, salt), [purpose]);
        let derive = |key: &Key| {
            let secret = salt.extract(&*key.0);
            let derived = secret.expand(&label, &AES_256_GCM);
            let derived = derived.map_err(|_| SealError::Refused)?;
            Ok(LessSafeKey::new(UnboundKey::from(derived)))
        };
        keys.iter().map(derive).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the cipher id to store with the encrypted data.
    pub(crate) fn cipher(&self) -> u8 {
        if self.0.is_empty() {
            CIPHER_PLAIN
        } else {
            CIPHER_AES_256_GCM
        }
    }

    /// Returns the number of bytes that encryption adds.
    pub(crate) fn overhead(&self) -> usize {
        self.0.first().map_or(0, |key| key.algorithm().tag_len())
    }

    /// Encrypts `message` in place as number `counter` of its run, with `bound` as associated data.
    pub(crate) fn seal(
        &self,
        counter: u64,
        bound: &[u8],
        message: &mut Vec<u8>,
    ) -> Result<(), SealError> {
        let Some(key) = self.0.first() else {
            return Ok(());
        };
        key.seal_in_place_append_tag(nonce(counter), Aad::from(bound), message)
            .map_err(|_| SealError::Refused)
    }

    /// Decrypts the output of [`Self::seal`] in place.
    pub(crate) fn open(
        &self,
        cipher: u8,
        counter: u64,
        bound: &[u8],
        message: &mut Vec<u8>,
    ) -> Result<(), SealError> {
        match cipher {
            CIPHER_PLAIN => Ok(()),
            CIPHER_AES_256_GCM if self.0.is_empty() => Err(SealError::NoKey),
            CIPHER_AES_256_GCM => {
                let sealed = std::mem::take(message);
                for key in &self.0 {
                    // Work on a copy: a wrong key leaves garbage in the buffer.
                    let mut opened = sealed.clone();
                    let plain = key.open_in_place(nonce(counter), Aad::from(bound), &mut opened);
                    if let Ok(len) = plain.map(|plain| plain.len()) {
                        opened.truncate(len);
                        *message = opened;
                        return Ok(());
                    }
                }
                Err(SealError::WrongKey)
            }
            other => Err(SealError::UnknownCipher(other)),
        }
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Fills `bytes` from the system's random number generator.
pub(crate) fn random(bytes: &mut [u8]) -> io::Result<()> {
    aws_lc_rs::rand::fill(bytes)
        .map_err(|_| io::Error::other("cannot get random bytes from the system"))
}
