//! Common times for the periodic work of a process. At rest, waking a thread costs more than most checks do, so the
//! checks share their wake-ups.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

/// It differs between processes, so the nodes of a cluster do not all wake at once.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the next multiple of `period`, which is at most `period` away.
pub fn next(period: Duration) -> Instant {
    after(*EPOCH, Instant::now(), period)
}

/// Sleeps until the next multiple of `period`.
pub fn wait(period: Duration) -> Sleep {
    tokio::time::sleep_until(next(period))
}

fn after(epoch: Instant, now: Instant, period: Duration) -> Instant {
    let passed = now.duration_since(epoch).as_nanos() % period.as_nanos().max(1);
    now + period.saturating_sub(Duration::from_nanos(passed.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_periods_end_at_the_same_time() {
        let epoch = Instant::now();
        let at = |millis| epoch + Duration::from_millis(millis);
        for (now, period) in [(1500, 500), (1999, 500), (1003, 1000), (0, 2000)] {
            assert_eq!(
                after(epoch, at(now), Duration::from_millis(period)),
                at(2000)
            );
        }
    }
}
