//! The parts of a broker's status about the streams and queues that a tenant's home and its sites share.

use glocal_core::keys::TenantKey;
use glocal_core::name::TenantId;
use glocal_stream::home::Survey;
use glocal_stream::keeper::{Gap, Receiver};

use crate::context::Context;

/// Returns the id of a tenant, if the report is about it.
fn shown(context: &Context, key: TenantKey, only: Option<&TenantId>) -> Option<TenantId> {
    let id = context.shared.tenants().by_key(key)?.id().clone();
    only.is_none_or(|only| *only == id).then_some(id)
}

pub(super) fn gaps(context: &Context, survey: &Survey, only: Option<&TenantId>) -> Vec<String> {
    let line = |(key, gap): &(TenantKey, Gap)| {
        let tenant = shown(context, *key, only)?;
        match gap {
            Gap::NotTaken { stream, site, state, cause } => {
                Some(format!("site {site} of {tenant} lacks the settings of {stream} ({}): {cause}", state.code()))
            }
            Gap::Orphaned(stream) => Some(format!(
                "the stream {stream} of {tenant} is for all sites, but no longer at the home; it keeps storing here until you create it \
                 there with --at-sites, or delete it here"
            )),
            Gap::Expected(_) => None,
        }
    };
    survey.gaps.iter().filter_map(line).collect()
}

pub(super) fn expected(context: &Context, survey: &Survey, only: Option<&TenantId>) -> Vec<String> {
    let name = |(key, gap): &(TenantKey, Gap)| match gap {
        Gap::Expected(stream) => Some(format!("{}/{stream}", shown(context, *key, only)?)),
        Gap::NotTaken { .. } | Gap::Orphaned(_) => None,
    };
    survey.gaps.iter().filter_map(name).collect()
}

pub(super) fn drained(context: &Context, survey: &Survey, only: Option<&TenantId>) -> Vec<String> {
    let peers = survey.mqtt.iter().flat_map(|(key, store)| store.peers.iter().map(move |peer| (*key, peer)));
    let drained = peers.filter(|(_, peer)| peer.is_drained).filter_map(|(key, peer)| match &peer.receiver {
        Receiver::Store(Some(site)) => Some(format!("{}/{site}", shown(context, key, only)?)),
        Receiver::Store(None) | Receiver::Client(_) => None,
    });
    drained.collect()
}
