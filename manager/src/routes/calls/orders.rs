//! The open ACME orders. Each is stored with its key before the CA can issue for it, so the next leader finishes it.

use std::collections::BTreeMap;

use prost::Message;
use skep_proto::file::Content;
use skep_proto::time::WallTime;

use crate::record::stored;
use crate::routes::pem;
use crate::state::{RouteOperation, State};

/// The name under which they are stored among the keys.
const NAME: &str = "orders";
/// An order that is still open after a day is given up.
const MAX_AGE_MS: u64 = 24 * 3600 * 1000;
/// Keeps the record small if orders keep failing. Far fewer are open at once.
const MAX_ORDERS: usize = 64;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct OpenOrder {
    /// The name of the account's key.
    pub account: String,
    pub url: String,
    /// The key of the certificate, in PEM.
    pub key: String,
    pub placed: WallTime,
}

/// The stored orders whose certificate the cluster does not have yet, by host.
pub(super) fn open(state: &State, wall: WallTime) -> BTreeMap<String, OpenOrder> {
    let Some((_, content)) = state.route_key(NAME) else {
        return BTreeMap::new();
    };
    let stored = stored::AcmeOrders::decode(content.bytes());
    let mut orders = BTreeMap::new();
    for (host, order) in stored.unwrap_or_default().orders {
        let is_finished = has_key(state, &host, &order.key);
        if !is_finished && wall.unix_millis().saturating_sub(order.placed) < MAX_AGE_MS {
            let order = OpenOrder {
                account: order.account,
                url: order.url,
                key: order.key,
                placed: WallTime::from_unix_millis(order.placed),
            };
            orders.insert(host, order);
        }
    }
    orders
}

/// Whether the certificate of a host has this key, and so comes from the order of that key.
pub(super) fn has_key(state: &State, host: &str, key: &str) -> bool {
    let issued = state
        .certificate(host)
        .and_then(|record| record.issued.as_ref());
    let key = pem::normalized(key.as_bytes());
    issued.is_some_and(|issued| pem::normalized(issued.pem.bytes()).contains(&key))
}

/// The operation that stores an order, and drops those that have ended.
pub(super) fn put(state: &State, host: &str, new: &OpenOrder) -> RouteOperation {
    let mut orders = Vec::from_iter(open(state, new.placed));
    orders.sort_by_key(|(_, order)| std::cmp::Reverse(order.placed));
    orders.truncate(MAX_ORDERS - 1);
    orders.push((host.to_owned(), new.clone()));

    let mut stored = stored::AcmeOrders::default();
    for (host, order) in orders {
        let order = stored::AcmeOrder {
            account: order.account,
            url: order.url,
            key: order.key,
            placed: order.placed.unix_millis(),
        };
        stored.orders.insert(host, order);
    }
    let version = state.route_key(NAME).map_or(0, |(version, _)| *version);
    let content = Content::new(stored.encode_to_vec());
    RouteOperation::PutKey(NAME.to_owned(), version, content)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::routes::fixture::{apply, state_with};
    use crate::state::{Certificate, Issued};

    #[test]
    fn an_order_is_open_until_its_certificate_is_stored_or_a_day_has_passed() {
        let [now, tomorrow] = [1, 1 + MAX_AGE_MS].map(WallTime::from_unix_millis);
        let order = |key: &str| OpenOrder {
            account: "account".to_owned(),
            url: "https://ca.test/1".to_owned(),
            key: key.to_owned(),
            placed: now,
        };

        let mut state = state_with(&[], &[]);
        for (host, key) in [("a.test", "key a"), ("b.test", "key b")] {
            let operation = put(&state, host, &order(key));
            apply(&mut state, operation.into());
            // Both get the certificate for the first key.
            let record = Certificate {
                issued: Some(Issued::new(
                    Content::new("chain\nkey a".into()),
                    now,
                    tomorrow,
                )),
                ..Certificate::default()
            };
            assert!(open(&state, now)[host] == order(key));
            apply(
                &mut state,
                RouteOperation::PutCertificate(host.to_owned(), Arc::new(record)).into(),
            );
        }
        assert_eq!(Vec::from_iter(open(&state, now).into_keys()), ["b.test"]);
        assert!(open(&state, tomorrow).is_empty());
    }
}
