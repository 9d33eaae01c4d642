//! Narrows an MQTT topic filter to the subjects that the tenant's allow rules let the client read.
//!
//! A client that may read only `user1.>` can subscribe to `#`, as with Mosquitto. Routes, shared subscriptions and
//! stores then use `user1.>`, and never `>`. Otherwise each device of a fleet would pull all messages of its tenant to
//! its broker.

use glocal_core::access::bundle::Section;
use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::name::RawFilter;
use glocal_wire::mqtt::names::is_hidden;

use crate::limits::MQTT_NARROWED_MAX;

/// Returns the parts of a filter that the allow rules permit to a client. No part covers another. Each rule that
/// overlaps the filter uses one unit of `budget`.
///
/// # Errors
/// [`Deny::Limit`] if too many rules overlap the filter.
pub(super) fn parts_of(
    filter: &RawFilter,
    section: &Section,
    principal: &Principal,
    budget: &mut usize,
) -> Result<Vec<RawFilter>, Deny> {
    let mut parts: Vec<RawFilter> = Vec::new();
    let topics = section.readable_parts(principal, filter).filter(|part| !is_hidden(filter, part.as_str()));
    for (count, part) in topics.enumerate() {
        if count >= MQTT_NARROWED_MAX || *budget == 0 {
            return Err(Deny::Limit);
        }
        *budget -= 1;
        if !parts.iter().any(|known| known.covers(&part)) {
            parts.retain(|known| !part.covers(known));
            parts.push(part);
        }
    }
    Ok(parts)
}
