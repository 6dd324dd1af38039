//! Converts owners and file capabilities between an archive and a user namespace. Pure.

use std::ops::Range;

/// What the kernel shows for an id that a namespace does not have.
const NOBODY: u32 = 65_534;
/// In `security.capability`, the last byte of the first word is the revision. Revision 3 adds the host's id of root to
/// the 20 bytes of revision 2 (capabilities(7)).
const REVISION: usize = 3;
const PLAIN_LEN: usize = 20;

/// The host's ids for the users and groups of an archive, from 0 on.
#[derive(Clone, Debug)]
pub(super) struct Ids {
    pub(super) users: Range<u32>,
    pub(super) groups: Range<u32>,
}

impl Default for Ids {
    fn default() -> Self {
        Self {
            users: 0..u32::MAX,
            groups: 0..u32::MAX,
        }
    }
}

impl Ids {
    pub(super) fn to_host(&self, (user, group): (u32, u32)) -> Option<(u32, u32)> {
        let map =
            |range: &Range<u32>, id| range.start.checked_add(id).filter(|it| range.contains(it));
        map(&self.users, user).zip(map(&self.groups, group))
    }

    pub(super) fn to_archive(&self, (user, group): (u32, u32)) -> (u32, u32) {
        let map = |range: &Range<u32>, id| {
            if range.contains(&id) {
                id - range.start
            } else {
                NOBODY
            }
        };
        (map(&self.users, user), map(&self.groups, group))
    }

    pub(super) fn capability_to_host(&self, value: &[u8]) -> Vec<u8> {
        let mut value = value.to_vec();
        if self.users.start > 0 && value.len() == PLAIN_LEN {
            value[REVISION] = 3;
            value.extend(self.users.start.to_le_bytes());
        }
        value
    }

    pub(super) fn capability_to_archive(&self, value: &[u8]) -> Vec<u8> {
        let mut value = value.to_vec();
        if value.get(PLAIN_LEN..) == Some(&self.users.start.to_le_bytes()[..]) {
            value[REVISION] = 2;
            value.truncate(PLAIN_LEN);
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_has_the_ids_of_the_namespace() {
        let ids = Ids {
            users: 1000..1010,
            groups: 2000..2010,
        };
        assert_eq!(ids.to_host((9, 0)), Some((1009, 2000)));
        assert_eq!(ids.to_host((10, 0)), None);
        assert_eq!(ids.to_archive((1009, 0)), (9, NOBODY));
        let plain = [&[1, 0, 0, 2][..], &[7; 16]].concat();
        let mapped = ids.capability_to_host(&plain);
        assert_eq!((mapped[REVISION], mapped.len()), (3, 24));
        assert_eq!(ids.capability_to_archive(&mapped), plain);
        assert_eq!(Ids::default().capability_to_host(&plain), plain);
    }
}
