//! The problems of backups and of their repository.

use super::{Case, case};
use crate::backups::tests as backups;

pub(super) const CASES: &[Case] = &[
    case(
        "backup-failed",
        "skep backup now app",
        |world| {
            backups::set_up(world);
            backups::fail_next_backup(world);
        },
        backups::back_up_now,
    ),
    case(
        "backups-read-only",
        "skep backup config --take-over",
        |world| {
            backups::set_up(world);
            world.change(world.state.stop_backups().unwrap());
        },
        backups::take_over,
    ),
    case(
        "backup-overdue",
        "skep backup now app",
        |world| {
            backups::set_up(world);
            backups::skip_hours(world, 26);
        },
        backups::back_up_now,
    ),
    case(
        "backup-check-failed",
        "skep backup check --all",
        backups::proofs::fail_check,
        backups::proofs::pass_check,
    ),
    case(
        "restore-drill-failed",
        "skep drill restore app",
        backups::proofs::fail_drill,
        backups::proofs::pass_drill,
    ),
];
