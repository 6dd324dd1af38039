//! Limits the requests of each client to a route, with the generic cell rate algorithm.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Further clients share one limit, until others have been quiet for long enough to be forgotten.
const MAX_CLIENTS: usize = 16_384;
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// A request that is early by less than this, and by less than half an interval, waits instead of being refused.
const MAX_DELAY: Duration = Duration::from_millis(500);

pub(crate) struct RateLimit {
    /// The average time between two requests.
    interval: Duration,
    /// How far a client may be ahead of that rate.
    tolerance: Duration,
    clients: Mutex<Clients>,
}

#[derive(Default)]
struct Clients {
    /// When the next request of each would be due at the average rate. `None` stands for all that have no entry.
    due: HashMap<Option<IpAddr>, Instant>,
    swept: Option<Instant>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    After(Duration),
    Refused { retry_after: Duration },
}

impl RateLimit {
    pub fn new((interval, burst): (Duration, NonZeroU32)) -> Self {
        Self {
            interval,
            tolerance: interval.saturating_mul(burst.get() - 1),
            clients: Mutex::default(),
        }
    }

    /// Counts a request, unless it is refused.
    pub fn admit(&self, client: Option<IpAddr>, now: Instant) -> Admission {
        let mut clients = self.clients.lock();
        if clients
            .swept
            .is_none_or(|swept| now >= swept + SWEEP_INTERVAL)
        {
            clients.due.retain(|_, due| *due > now);
            clients.due.shrink_to_fit();
            clients.swept = Some(now);
        }

        let has_room = clients.due.len() < MAX_CLIENTS || clients.due.contains_key(&client);
        let due = clients
            .due
            .entry(client.filter(|_| has_room))
            .or_insert(now);
        let early = due
            .saturating_duration_since(now)
            .saturating_sub(self.tolerance);
        if early > MAX_DELAY.min(self.interval / 2) {
            return Admission::Refused { retry_after: early };
        }
        *due = now.max(*due) + self.interval;
        Admission::After(early)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const AT_ONCE: Admission = Admission::After(Duration::ZERO);

    fn client(number: usize) -> Option<IpAddr> {
        Some(IpAddr::from(u32::try_from(number).unwrap().to_be_bytes()))
    }

    #[test]
    fn a_client_gets_its_burst_and_then_the_average_rate() {
        let (limit, start) = (
            RateLimit::new((SECOND, NonZeroU32::new(3).unwrap())),
            Instant::now(),
        );
        for _ in 0..3 {
            assert_eq!(limit.admit(client(1), start), AT_ONCE);
        }
        let refused = Admission::Refused {
            retry_after: SECOND,
        };
        assert_eq!(limit.admit(client(1), start), refused);
        assert_eq!(limit.admit(client(2), start), AT_ONCE);

        assert_eq!(
            limit.admit(client(1), start + SECOND * 3 / 4),
            Admission::After(SECOND / 4)
        );
        assert_eq!(limit.admit(client(1), start + SECOND), refused);
        assert_eq!(limit.admit(client(1), start + SECOND * 2), AT_ONCE);
    }

    #[test]
    fn clients_beyond_the_maximum_share_a_limit_until_others_are_forgotten() {
        let (limit, start) = (RateLimit::new((SECOND, NonZeroU32::MIN)), Instant::now());
        for number in 0..=MAX_CLIENTS {
            assert_eq!(limit.admit(client(number), start), AT_ONCE);
        }
        assert_ne!(limit.admit(client(MAX_CLIENTS + 1), start), AT_ONCE);

        assert_eq!(
            limit.admit(client(MAX_CLIENTS + 1), start + SWEEP_INTERVAL),
            AT_ONCE
        );
        assert_eq!(limit.clients.lock().due.len(), 1);
    }
}
