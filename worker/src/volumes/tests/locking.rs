//! Tests of releasing a volume while another operation holds its lock.

use super::*;

#[test]
fn a_release_during_a_lock_takes_effect_at_unlock_or_the_next_start() {
    let rig = Rig::new();
    let memory = VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "tmpfs")]),
        ..named("memory")
    };
    let check = |end: &dyn Fn([VolumeGuard<'_>; 2])| {
        let given = rig.acquire(TASK, &memory).unwrap();
        let nameless = rig.acquire(TASK, &VolumeUse::default()).unwrap();
        let rows = given.path.join("rows");
        fs::write(&rows, "").unwrap();
        let volumes = rig.volumes();
        let places = [given.name, nameless.name].map(|name| volumes.place(&name));
        let [one, other] = places.each_ref().map(|place| volumes.lock_of(&place.name));
        let turns = [(&one, &places[0]), (&other, &places[1])];
        let turns = turns.map(|(lock, place)| volumes.guard(lock, place));
        volumes.release(TASK).unwrap();
        assert!(rows.exists() && nameless.path.exists());
        end(turns);
        assert!(!rows.exists() && !nameless.path.exists());
    };
    check(&|_ended| {});
    check(&|turns| {
        // As a daemon that is killed.
        std::mem::forget(turns);
        // The next one releases the tasks that have no container.
        let volumes = rig.volumes();
        assert_eq!(volumes.users().unwrap(), [TASK].into());
        volumes.release(TASK).unwrap();
    });
}
