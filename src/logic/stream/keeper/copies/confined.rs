//! Authorises replication between a [confined site](glocal_core::access::bundle::Confinement) and other stores.
//!
//! The edge forwards replication requests and batches without inspecting them, so the checks happen here. The site's
//! name is derived from the broker at which they entered the mesh, and never from their payload.

use bytes::Bytes;
use glocal_core::access::bundle::Region;
use glocal_core::home::subject_captures;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::SiteName;
use glocal_core::origin::{ORIGIN_HEADER, Stamp};
use glocal_core::sender;

use super::host::{Copies, CopiesView, Parts};
use crate::config::{StreamConfig, parse_literal_subject};
use crate::keeper::publishing::headers::without;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Owner, Permissions, Sites, SourceId};
use crate::protocol::{Message, Mode, Request, RequestPurpose};

/// Authority under which a store serves a replication request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::keeper) enum Warrant {
    /// The permissions of the creator that the request names.
    Creator,
    /// The home's definition requires the confined site to mirror this bucket. That authorises one mirror.
    Definition,
}

impl Copies<'_> {
    /// Checks that a confined site acts only for its own clients, or for a definition of the home.
    pub(super) fn authorise(
        &self,
        origin: &str,
        request: &Request,
        sender: &dyn Permissions,
    ) -> Result<Warrant, ApiError> {
        let Some(region) = self.sites().confined_requester(&request.store, sender)? else {
            return Ok(Warrant::Creator);
        };
        // The request is for a marked stream of the home, from the site's stream of the same name.
        let stream = self.catalog().stream_id(origin).and_then(|id| self.catalog().stream(id));
        let marked = match stream {
            Ok(stream) if stream.row.config.is_at_sites() && self.site().is_none() && request.stream == origin => {
                Some(&stream.row.config)
            }
            _ => None,
        };
        match request.purpose {
            RequestPurpose::End => Ok(Warrant::Creator),
            RequestPurpose::Messages if request.mode == Mode::Bucket && marked.is_some_and(StreamConfig::is_bucket) => {
                Ok(Warrant::Definition)
            }
            // The site makes the request on behalf of the definition's author, and learns only whether it is allowed.
            RequestPurpose::Claim if marked.is_some() => Ok(Warrant::Creator),
            RequestPurpose::Messages | RequestPurpose::Purge { .. } | RequestPurpose::Claim
                if region.has_client(&request.creator) =>
            {
                Ok(Warrant::Creator)
            }
            RequestPurpose::Messages | RequestPurpose::Purge { .. } | RequestPurpose::Claim => {
                Err(only_own_clients(&request.store))
            }
        }
    }

    /// Stops active replication to sites that have just become confined. Otherwise they would keep receiving messages
    /// until their next request.
    pub(super) fn stop_newly_confined_runs(&mut self, before: &Sites) {
        let Parts { catalog, cache, agenda, answers, sites, now, .. } = self.parts();
        cache.visit(catalog.consumers.len());
        for consumer in catalog.consumers.values_mut() {
            let Some(copy) = &consumer.row.copy else { continue };
            let is_new = sites.confined(&copy.store).is_some() && before.confined(&copy.store).is_none();
            if is_new && let Some(run) = consumer.run.take() {
                answers.extend(run.interruption());
                // The consumer's next step releases the memory that is charged for the run.
                agenda.wake(Owner::Consumer(consumer.id), now);
            }
        }
    }
}

impl Sites {
    /// Checks that a confined site makes a request under its own name. Returns its region, or `None` for any other
    /// sender.
    pub(in crate::keeper) fn confined_requester(
        &self,
        store: &str,
        sender: &dyn Permissions,
    ) -> Result<Option<Region<'_>>, ApiError> {
        if self.confinement.is_none() {
            return Ok(None);
        }
        let Some(site) = sender.site() else { return Ok(None) };
        let Some(region) = self.confined(site.as_str()) else { return Ok(None) };
        if site.as_str() == store { Ok(Some(region)) } else { Err(ApiError::not_permitted()) }
    }

    /// At a confined site, refuses a new source or mirror that its origin would not serve.
    pub(super) fn check_origin_would_serve(
        &self,
        config: &StreamConfig,
        store: &str,
        creator: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let own = self.own_name();
        let Some(region) = self.own_region() else { return Ok(()) };
        if store == own || config.is_at_sites() {
            return Ok(());
        }
        self.check_reachable(store)?;
        if region.has_client(creator.author().name()) { Ok(()) } else { Err(only_own_clients(own)) }
    }

    /// At a confined site, refuses replication from another site, because the edge would drop its requests. A removed
    /// site whose broker keeps a session store replicates nothing.
    pub(super) fn check_reachable(&self, store: &str) -> Result<(), ApiError> {
        let own = self.own_name();
        if self.session_stores.contains(own) {
            return Err(refusal(format!("'{own}' is no longer a site")));
        }
        if self.own_region().is_none() || store == own || store == SiteName::HOME {
            return Ok(());
        }
        Err(refusal(format!("the site '{own}' is confined, and copies only from the home")))
    }

    /// Returns false if the store `from` is confined, and its clients may not write a subject.
    pub(super) fn may_store(&self, from: &str, subject: &str) -> bool {
        self.confined(from)
            .is_none_or(|region| parse_literal_subject(subject).is_some_and(|name| region.may_store(name)))
    }

    /// Removes from a message of the store `from` any sender or origin header that a confined site may not claim.
    pub(super) fn without_false_claims(&self, from: &str, message: Message) -> Message {
        let Some(region) = self.confined(from) else { return message };
        let headers: Bytes = match sender::without(&message.headers) {
            Some(stripped) if !sender::claims_only_region(region, &message.headers) => stripped.into(),
            _ => message.headers,
        };
        Message { headers: with_own_origin(&headers, &message.subject, from, region), ..message }
    }
}

impl CopiesView<'_> {
    /// Checks the subject of a message that was replicated from a confined site.
    ///
    /// The site may have acknowledged the message under older rules. A refused message therefore waits or is
    /// quarantined, and is never dropped.
    pub(super) fn check_replicated(&self, id: SourceId, message: &Message) -> Result<(), ApiError> {
        let source = self.sources.source(id)?;
        let from = source.store(self.sites);
        if self.sites.confined(from).is_none() {
            return Ok(());
        }
        let stream = self.catalog.stream(id.stream)?;
        let config = &stream.row.config;
        let (cause, remedy) = if !self.sites.may_store(from, &message.subject) {
            ("its clients may not write", "grant that right")
        } else if config.defines_site_stream(&source.row.origin.stream) && !has_subject(stream, &message.subject) {
            ("this stream does not have", "add that subject")
        } else {
            return Ok(());
        };
        let quarantine = if config.mirror.is_none() { ", give the stream a quarantine" } else { "" };
        Err(refusal(format!(
            "the site '{from}' is confined, and {cause} the subject of its message {}; \
             {remedy}{quarantine}, or delete the message at the site",
            message.seq
        )))
    }
}

/// Returns true if a stream at every site accepts a subject from a confined site. Its readers need permissions only for
/// the stream's own subjects, so any other subject could block them. That includes a subject that an update has just
/// removed.
fn has_subject(stream: &Stream, subject: &str) -> bool {
    parse_literal_subject(subject).is_some_and(|name| stream.subjects().iter().any(|own| subject_captures(own, name)))
}

/// Returns headers whose origin, if they have one, names the confined `site` and a subject that its clients may write.
/// The message's own `subject` is checked later, so a quarantined message keeps its identity.
fn with_own_origin(block: &Bytes, subject: &str, site: &str, region: Region<'_>) -> Bytes {
    let rest = without(block, &[ORIGIN_HEADER]);
    let is_own = |stamp: &Stamp<'_>| {
        stamp.subject == subject || parse_literal_subject(stamp.subject).is_some_and(|name| region.may_store(name))
    };
    match Stamp::from_block(block).filter(is_own) {
        // A different store name is corrected rather than dropped, because the site may have been renamed.
        Some(stamp) => rewrite_headers(&rest, &[(ORIGIN_HEADER, &Stamp { store: site, ..stamp }.to_string())], &[]),
        None => rest,
    }
}

fn only_own_clients(site: &str) -> ApiError {
    refusal(format!("the site '{site}' is confined, and acts at the home only for the clients of its own region"))
}

fn refusal(reason: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorKind::NotPermitted, format!("permission denied: {reason}"))
}
