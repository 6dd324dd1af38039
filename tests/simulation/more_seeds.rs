//! The seeds of the slow tier, which follow those of the quick tier. They are split into short tests, so that no share of
//! the slow tier takes much longer than the others.

use crate::backups::{self, check_backups};
use crate::encryption::{self, check_encryption};
use crate::identities::{self, check_identities};
use crate::maintenance::{self, check_maintenance};
use crate::partial::{self, check_partial_failures};
use crate::pauses::{self, check_pauses};
use crate::rollouts::{self, check_outcomes};
use crate::routes::check_routes;
use crate::schedules::{self, check_schedules};
use crate::seeds::Seeds;
use crate::stacks::{self, check_stacks};
use crate::standby::{self, check_standby};
use crate::stops::check_stops;
use crate::{
    ALL_SEEDS_WITH_VOLUMES, SEEDS, SEEDS_WITH_FILES, check_worlds, check_worlds_with_files,
    check_worlds_with_volumes,
};

macro_rules! slow_tests {
    ($($name:ident: $check:ident($seeds:expr);)*) => {$(
        #[test]
        #[ignore = "slow tier"]
        fn $name() {
            $check(&Seeds::exactly($seeds));
        }
    )*};
}

slow_tests! {
    worlds_up_to_50: check_worlds(SEEDS + 1..=50);
    worlds_up_to_100: check_worlds(51..=100);
    worlds_up_to_150: check_worlds(101..=150);
    worlds_up_to_200: check_worlds(151..=200);
    worlds_up_to_250: check_worlds(201..=250);
    worlds_up_to_300: check_worlds(251..=300);
    worlds_up_to_350: check_worlds(301..=350);
    worlds_up_to_400: check_worlds(351..=400);
    worlds_up_to_450: check_worlds(401..=450);
    worlds_up_to_500: check_worlds(451..=500);
    files_up_to_60: check_worlds_with_files(SEEDS_WITH_FILES + 1..=60);
    // From the first seed, because its coverage needs that many.
    volumes_up_to_120: check_worlds_with_volumes(1..=ALL_SEEDS_WITH_VOLUMES);
    identities_up_to_60: check_identities(identities::SEEDS + 1..=60);
    partial_failures_up_to_6: check_partial_failures(partial::SEEDS + 1..=partial::ALL_SEEDS);
    schedules_up_to_20: check_schedules(schedules::SEEDS + 1..=20);
    routes_up_to_10: check_routes(1..=10);
    planned_stops_up_to_24: check_stops(1..=24);
    encryption_up_to_60: check_encryption(encryption::SEEDS + 1..=60);
    backups_up_to_60: check_backups(backups::SEEDS + 1..=60);
    standby_up_to_12: check_standby(standby::SEEDS + 1..=12);
    maintenance_up_to_60: check_maintenance(maintenance::SEEDS + 1..=60);
    stacks_up_to_60: check_stacks(stacks::SEEDS + 1..=60);
    pauses_up_to_60: check_pauses(pauses::SEEDS + 1..=60);
    rollouts_up_to_300: check_outcomes(rollouts::SEEDS + 1..=300);
}
