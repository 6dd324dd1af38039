//! The file with a manager's Raft id.

use std::io;

use super::disk::{Disk, replace};
use super::seal::random;

pub(super) const ID_FILE: &str = "id";

pub(super) fn read_id(disk: &dyn Disk) -> io::Result<Option<u64>> {
    if !disk.names()?.iter().any(|name| name == ID_FILE) {
        return Ok(None);
    }
    let file = disk.open(ID_FILE)?;
    let mut text = vec![0; usize::try_from(file.len()?.min(64)).unwrap_or(64)];
    file.read_at(0, &mut text)?;
    let text = String::from_utf8_lossy(&text);
    // A truncated id would still be a number, and name another manager.
    let digits = Some(text.trim()).filter(|digits| digits.len() == 16);
    let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let id = id.ok_or_else(|| {
        let why = format!(
            "manager/{ID_FILE} is damaged: restore it; it holds the raft id as 16 hex digits"
        );
        io::Error::new(io::ErrorKind::InvalidData, why)
    })?;
    Ok(Some(id))
}

/// Saves a new Raft id: the given one, or a random one. It is never 0, which is not a valid id.
pub(super) fn create_id(disk: &dyn Disk, given: Option<u64>) -> io::Result<u64> {
    let mut bytes = [0; 8];
    random(&mut bytes)?;
    let id = given.unwrap_or(u64::from_le_bytes(bytes)).max(1);
    replace(disk, ID_FILE, format!("{id:016x}\n").as_bytes())?;
    Ok(id)
}
