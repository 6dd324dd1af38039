//! The kinds of faults in simulated worlds, and counters for them.

use std::fmt;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A manager lost power.
    ManagerKilled,
    /// All managers lost power at once.
    Blackout,
    /// A manager stood still for a while and went on as if nothing had been.
    ManagerPaused,
    /// A manager that lost power had not written down all that it had been sent.
    TailLost,
    /// The last that it wrote was there in part.
    TailTorn,
    /// A manager's disk was full.
    ManagerDiskFull,
    /// The leader was cut off with a minority.
    MinorityLeader,
    /// A minority was cut off from the leader.
    MajorityLeader,
    /// A new leader was made while an old one went on.
    TwoLeaders,
    /// A manager was taken in.
    ManagerJoined,
    /// A manager was taken out.
    ManagerLeft,
    /// A manager was sent a snapshot, piece by piece, as the log no longer reached back far enough.
    SnapshotSent,
    /// A machine lost power.
    MachineKilled,
    /// A machine's daemon stood still; its containers went on.
    MachinePaused,
    /// A machine's daemon was started anew; its containers went on.
    DaemonRestarted,
    /// A machine's disk was full.
    MachineDiskFull,
    /// A machine was cut off.
    MachineCut,
    /// What somebody sent was lost, and what was sent to him arrived, or the other way round.
    OneWay,
    /// A message came late.
    Delayed,
    /// A message was lost.
    Lost,
    /// A message came twice.
    Repeated,
    /// A wall clock was set to another time.
    ClockStepped,
    /// Two hosts lost each other, and nobody else.
    PairCut,
    /// What one host sent to one other was lost.
    PairOneWay,
    /// Nobody could connect to the leader.
    LeaderFirewalled,
    /// A machine's disk hung.
    MachineDiskHung,
}

impl Fault {
    /// All kinds.
    pub const ALL: [Self; 26] = [
        Self::ManagerKilled,
        Self::Blackout,
        Self::ManagerPaused,
        Self::TailLost,
        Self::TailTorn,
        Self::ManagerDiskFull,
        Self::MinorityLeader,
        Self::MajorityLeader,
        Self::TwoLeaders,
        Self::ManagerJoined,
        Self::ManagerLeft,
        Self::SnapshotSent,
        Self::MachineKilled,
        Self::MachinePaused,
        Self::DaemonRestarted,
        Self::MachineDiskFull,
        Self::MachineCut,
        Self::OneWay,
        Self::Delayed,
        Self::Lost,
        Self::Repeated,
        Self::ClockStepped,
        Self::PairCut,
        Self::PairOneWay,
        Self::LeaderFirewalled,
        Self::MachineDiskHung,
    ];
}

/// How often each kind happened.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Faults([u64; Fault::ALL.len()]);

impl Faults {
    /// One more.
    pub fn count(&mut self, fault: Fault) {
        self.0[fault as usize] += 1;
    }

    /// So many.
    pub fn of(&self, fault: Fault) -> u64 {
        self.0[fault as usize]
    }

    /// Those of both.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum += more;
        }
        self
    }

    /// Kinds that never happened.
    pub fn missing(&self) -> Vec<Fault> {
        let never = |fault: &Fault| self.of(*fault) == 0;
        Fault::ALL.into_iter().filter(never).collect()
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = Fault::ALL.into_iter();
        f.debug_map()
            .entries(all.map(|fault| (fault, self.of(fault))))
            .finish()
    }
}
