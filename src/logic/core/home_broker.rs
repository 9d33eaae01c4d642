//! Selects the broker to which the messages for a tenant's streams are routed. This is the one broker that stores them
//! (the *home*), or the active broker of a *cell*, a group that shares a database.

use std::cmp::Reverse;

use crate::access::bundle::Home;
use crate::mesh::routes::{BrokerIndex, Brokers, Routes};

/// Broker to which the messages for a home are currently routed.
///
/// In a cell, this is the reachable broker with the highest term. If no broker has a term, the nearest standby receives
/// the messages, and refuses them. Brokers may briefly disagree about the choice. That is safe, because the database
/// accepts only the writes of one term, and a broker responds only while it holds the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HomeBroker {
    /// The broker. It is unreachable only if all brokers of the home are.
    pub broker: BrokerIndex,
    /// The broker's term in a cell, 0 for a single broker, or `None` for a standby.
    pub term: Option<u64>,
}

impl HomeBroker {
    /// Returns the broker that serves a home, or `None` if the fabric has none of its brokers.
    #[must_use]
    pub fn find(home: &Home, brokers: &Brokers, routes: &Routes) -> Option<Self> {
        if let Home::Broker(name) = home {
            return Some(Self { broker: brokers.index(name)?, term: Some(0) });
        }
        // The best broker has the highest term, then the lowest cost, then the lowest index. If none is reachable,
        // messages wait for the one that was active last.
        let ranked = home.brokers().iter().filter_map(|name| {
            let broker = brokers.index(name)?;
            let cost = if brokers.own() == Some(broker) { Some(0) } else { routes.hop(broker).map(|hop| hop.cost) };
            // The term of an unreachable broker is ignored.
            let term = if cost.is_some() { routes.term(broker) } else { None };
            Some((Reverse(term), cost.unwrap_or(u32::MAX), Reverse(routes.term(broker)), broker))
        });
        ranked.min().map(|(Reverse(term), _, _, broker)| Self { broker, term })
    }

    /// Returns true if the broker is a standby, because no reachable broker of the cell is active.
    #[must_use]
    pub const fn is_standby(self) -> bool {
        self.term.is_none()
    }
}
