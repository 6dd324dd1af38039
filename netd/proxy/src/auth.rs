//! Basic authentication against the hashes of `htpasswd`.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

/// Wrong passwords can occupy one core, and no more.
static HASHING: Semaphore = Semaphore::const_new(1);
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Users {
    hashes: BTreeMap<String, String>,
    /// A fast hash of the password that each user has proved.
    verified: Mutex<BTreeMap<String, [u8; 32]>>,
}

impl Users {
    /// Takes a password file and more lines of one. An invalid file admits nobody.
    pub fn new(file: &[u8], lines: &[String]) -> Self {
        let mut hashes = skep_proto::route::users(file).unwrap_or_default();
        let more = lines.iter().filter_map(|line| line.split_once(':'));
        hashes.extend(more.map(|(user, hash)| (user.to_owned(), hash.to_owned())));
        Self {
            hashes,
            verified: Mutex::default(),
        }
    }

    /// Whether each of its users has the same password in `other`.
    pub fn are_among(&self, other: &Self) -> bool {
        self.hashes
            .iter()
            .all(|(user, hash)| other.hashes.get(user) == Some(hash))
    }

    /// Returns the user that an `Authorization` header proves.
    pub async fn check(&self, header: Option<HeaderValue>) -> Result<HeaderValue, StatusCode> {
        let denied = StatusCode::UNAUTHORIZED;
        let (user, password) = header.as_ref().and_then(credentials).ok_or(denied)?;
        let name = HeaderValue::from_str(&user).or(Err(denied));
        // An unknown user takes as long as a known one.
        let own = self.hashes.get(&user);
        let hash = own.or(self.hashes.values().next()).ok_or(denied)?.clone();
        let digest: [u8; 32] = Sha256::new()
            .chain_update(&hash)
            .chain_update(&password)
            .finalize()
            .into();
        let is_verified = || self.verified.lock().get(&user) == Some(&digest);
        if is_verified() {
            return name;
        }
        let turn = tokio::time::timeout(QUEUE_TIMEOUT, HASHING.acquire()).await;
        let turn = turn.or(Err(StatusCode::TOO_MANY_REQUESTS))?;
        if is_verified() {
            return name;
        }
        let checked =
            tokio::task::spawn_blocking(move || (crate::password::verify(&password, &hash), turn))
                .await;
        if own.is_none() || !matches!(checked, Ok((true, _))) {
            return Err(denied);
        }
        self.verified.lock().insert(user, digest);
        name
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = data_encoding::BASE64
        .decode(encoded.trim().as_bytes())
        .ok()?;
    let (user, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    scheme
        .eq_ignore_ascii_case("basic")
        .then(|| (user.to_owned(), password.to_owned()))
}
