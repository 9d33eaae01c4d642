//! Narrows an MQTT topic filter to the subjects that the tenant's allow rules let the client read.
//!
//! A client that may read only `user1.>` can subscribe to `#`, as with Mosquitto. Routes, shares and stores then learn
//! `user1.>`, and never `>`. Otherwise each device of a fleet would draw all messages of its tenant to its broker.

use glocal_core::access::bundle::Section;
use glocal_core::access::identity::Principal;
use glocal_core::deny::Deny;
use glocal_core::name::RawFilter;
use glocal_wire::mqtt::names::is_hidden;

use crate::limits::MQTT_NARROWED_MAX;

/// Returns the parts of a filter that the allow rules give a client. None covers another. Each rule that overlaps the
/// filter uses one unit of `room`.
///
/// # Errors
/// [`Deny::Limit`] if too many rules overlap the filter.
pub(super) fn parts_of(
    filter: &RawFilter,
    section: &Section,
    principal: &Principal,
    room: &mut usize,
) -> Result<Vec<RawFilter>, Deny> {
    let mut parts: Vec<RawFilter> = Vec::new();
    let topics = section.readable_parts(principal, filter).filter(|part| !is_hidden(filter, part.as_str()));
    for (count, part) in topics.enumerate() {
        *room = room.checked_sub(1).filter(|_| count < MQTT_NARROWED_MAX).ok_or(Deny::Limit)?;
        if !parts.iter().any(|known| known.covers(&part)) {
            parts.retain(|known| !part.covers(known));
            parts.push(part);
        }
    }
    Ok(parts)
}
