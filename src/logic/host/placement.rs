//! Decides whether a broker can serve the home or site that names it. A cell needs a shared database, and any other
//! store needs the broker's own files.

use glocal_core::access::bundle::{Section, Store};
use glocal_core::name::NodeId;

/// Returns the home, site or session store of a tenant that a broker with or without a database serves.
#[must_use]
pub fn served_store<'s>(section: &'s Section, node: &NodeId, has_database: bool) -> Option<Store<'s>> {
    section.any_store_at(node).filter(|store| store_mismatch(store, has_database).is_none())
}

/// Returns the reason if a broker with or without a database cannot serve a home or site that names it.
#[must_use]
pub fn store_mismatch(store: &Store<'_>, has_database: bool) -> Option<&'static str> {
    let reason = if !store.has_streams {
        "this broker has stream_store, so it admits MQTT clients only as the active broker of a cell; list it in a \
         tenant's home, or remove the key and restart it"
    } else if store.site.is_some() {
        "the plan names this broker as a site, but it has stream_store, and a site needs the embedded store; name another \
         broker, or remove the key and restart it"
    } else if has_database {
        "the plan names this broker alone as the home, but it has stream_store and serves only a cell; write the home as a \
         list, or remove the key"
    } else {
        "the plan lists this broker in a cell, but it has no stream_store; set the key and restart it, or remove it from \
         the list"
    };
    if store.terms.home.is_cell() == has_database { None } else { Some(reason) }
}
