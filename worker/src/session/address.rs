//! Detects that this node no longer has the address that it joined with.

use std::net::IpAddr;

use skep_proto::channel::has_address;

use crate::db::Db;

/// Returns whether this node must be reached at its current source address instead of `joined`, the address it joined
/// with. Once true it stays true: managers have forgotten the old address and would not find the machine there again.
pub(super) async fn has_moved(joined: IpAddr, db: &Db) -> bool {
    let held = db.clone();
    let known = tokio::task::spawn_blocking(move || held.has_moved()).await;
    if matches!(known, Ok(Ok(true))) {
        return true;
    }
    let moved = !has_address(joined);
    if moved && let Err(error) = db.keep_moved().await {
        tracing::warn!(%error, "cannot record the address change; this node will be unreachable if it gets its original address back");
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_is_gone_is_noticed() {
        assert!(has_address([127, 0, 0, 1].into()));
        assert!(!has_address([192, 0, 2, 1].into()));
    }

    #[tokio::test]
    async fn a_restored_address_is_used_again() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(directory.path()).unwrap();
        let (here, gone): (IpAddr, IpAddr) = ([127, 0, 0, 1].into(), [192, 0, 2, 1].into());
        assert!(!has_moved(here, &db).await);
        assert!(has_moved(gone, &db).await);
        assert!(has_moved(here, &db).await, "managers know another one");
    }
}
