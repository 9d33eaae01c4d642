//! Requests to a tenant's stores, and the output that streams and buckets share.

pub(crate) mod at_sites;
pub(crate) mod bucket;
pub(crate) mod confirmation;
pub(crate) mod copies;
pub(crate) mod findings;
pub(crate) mod flags;
pub(crate) mod home;
pub(crate) mod listing;
pub(crate) mod local;
pub(crate) mod operator;
pub(crate) mod schedule_list;
pub(crate) mod site_data;
