//! Sends the definitions of the home's marked streams to the sites: after a change, on a new route, and when a site has
//! lost its stream. Once a site has applied a definition, no further message is sent.

use std::collections::BTreeMap;

use glocal_core::backoff::Backoff;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::limits::METERED_REFUSAL_MS_MAX;
use glocal_core::name::SiteName;
use glocal_core::time::Time;
use serde_json::{Value, json};

use super::OFFER_BYTES;
use crate::config::StreamConfig;
use crate::keeper::copies::host::{Copies, CopiesView, Parts};
use crate::keeper::gate::{may_request, name_of};
use crate::keeper::requests::advisory::reason_text;
use crate::keeper::requests::answers::merged;
use crate::keeper::{Answer, Owner, Permissions, Progress, StreamId, Target};
use crate::key::Kind;
use crate::limits::{COPY_IDLE_MS, COPY_PAUSE_MS_MIN};
use crate::protocol::{Definition, Verdict, parse_refusal};
use crate::rows::Defined;

/// State of a definition at one site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefinitionState {
    /// The site had these settings at its last response.
    Current,
    /// The site has not confirmed the settings.
    Waiting,
    /// A stream of the site conflicts with the definition, or the site has a later definition.
    Conflict,
    /// The author lacks a permission at the site, or the stream exceeds a limit of the site.
    Refused,
}

impl DefinitionState {
    /// Returns the name of the state in reports for clients and operators.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Waiting => "waiting",
            Self::Conflict => "conflict",
            Self::Refused => "refused",
        }
    }
}

/// Progress of sending one stream's definition to one site.
#[derive(Debug, Default)]
pub(super) struct Offer {
    /// Number in the requests of this offer. Responses to earlier offers are ignored.
    number: u64,
    due: Option<Time>,
    tries: u32,
    /// State and cause from the last response, unless the site has applied the definition.
    pub(super) fault: Option<(DefinitionState, String)>,
    /// Earliest definition time that this site accepts. It is kept for each site, so a stolen site affects no other.
    floor_ns: u64,
}

impl Copies<'_> {
    /// Updates the definition after a client has created or updated a stream. `old` is the previous configuration.
    pub(in crate::keeper) fn define(
        &mut self,
        id: StreamId,
        old: Option<&StreamConfig>,
        author: &dyn Permissions,
    ) -> Result<(), ApiError> {
        let is_at_home = self.site().is_none();
        let Parts { catalog, cache, definitions, clock, .. } = self.parts();
        let row = &mut catalog.stream_mut(id)?.row;
        if !row.config.is_at_sites() {
            row.defined = None;
            self.plan_offers(id);
            return Ok(());
        }
        if !is_at_home {
            self.note_confirmed(id);
            return Ok(());
        }
        let is_unchanged = old == Some(&row.config);
        let has_same_site_settings = old.is_some_and(|old| old.settings_for_sites() == row.config.settings_for_sites());
        let is_new_definition = !has_same_site_settings || row.defined.is_none();
        let mut offers = definitions.offers.get(&id).into_iter().flat_map(|offers| offers.values());
        let has_faults = offers.any(|offer| offer.fault.is_some());
        let former = row.defined.as_ref().and_then(|defined| author.of_agent(&defined.author));
        let author_lost_permission = former.is_some_and(|former| !may_request(&*former, "UPDATE", &row.config.name));
        // Clients send their stream configurations again at every start. A short-lived client must not become the
        // author of a working definition.
        if is_unchanged && !is_new_definition && !has_faults && !author_lost_permission {
            definitions.set_by_client.insert(id);
            return Ok(());
        }

        let defined = row.defined.get_or_insert_with(Box::<Defined>::default);
        name_of(author).clone_into(&mut defined.author);
        if is_new_definition {
            defined.changed_ns = clock.ns.max(defined.changed_ns.saturating_add(1));
            defined.confirmed.clear();
        }
        cache.touch(id.key(Kind::Stream, 0, 0));
        self.note_move(id, old)?;
        // Sending an unchanged configuration again is how a client retries a failed definition.
        if is_new_definition || is_unchanged {
            self.definitions_mut().set_by_client.insert(id);
            self.plan_offers(id);
        }
        Ok(())
    }

    /// Offers all definitions again, after a start or a change of the sites.
    pub(in crate::keeper) fn plan_definitions(&mut self) {
        for id in self.catalog().marked.clone() {
            self.plan_offers(id);
            self.note_confirmed(id);
        }
    }

    /// Offers a stream's definition to each site, or cancels its offers if it has no definition.
    pub(in crate::keeper) fn plan_offers(&mut self, id: StreamId) {
        let Parts { catalog, cache, definitions, sites, .. } = self.parts();
        let mut old = definitions.offers.remove(&id).unwrap_or_default();
        for (site, offer) in &old {
            if let Some(due) = offer.due {
                definitions.due.remove(&(due, id, site.clone()));
            }
        }
        let is_at_home = sites.own.is_none();
        let defined = match catalog.streams.get_mut(&id) {
            Some(stream) if is_at_home && !stream.row.is_deleted => stream.row.defined.as_mut(),
            _ => None,
        };
        let Some(defined) = defined else {
            definitions.set_by_client.remove(&id);
            return;
        };
        let known = defined.confirmed.len();
        defined.confirmed.retain(|site| sites.has(site));
        if defined.confirmed.len() < known {
            cache.touch(id.key(Kind::Stream, 0, 0));
        }

        let offers = sites.all.iter().map(|site| {
            let floor_ns = old.remove(site).map_or(0, |offer| offer.floor_ns);
            (site.clone(), Offer { floor_ns, ..Offer::default() })
        });
        definitions.offers.insert(id, offers.collect());
        for site in sites.all.clone() {
            self.renew_offer(id, &site);
        }
    }

    /// Offers all definitions to a site with a new route, because the site may now be a different machine or release.
    pub(in crate::keeper::copies) fn offer_all_to(&mut self, site: &SiteName) {
        for id in self.definitions().offers.keys().copied().collect::<Vec<_>>() {
            self.renew_offer(id, site);
        }
    }

    /// Offers a definition again to a site that applied it, but has since lost its stream.
    pub(in crate::keeper::copies) fn note_lost_stream(&mut self, id: StreamId, site: &str) {
        let Ok(Some(site)) = SiteName::parse_store(site) else { return };
        if self.offer_mut(id, &site).is_some_and(|offer| offer.due.is_none() && offer.fault.is_none()) {
            self.renew_offer(id, &site);
        }
    }

    /// Returns the definition of a stream for a site, without companions.
    fn definition_for(&self, id: StreamId, site: &SiteName) -> Option<(String, Definition)> {
        let row = &self.catalog().stream(id).ok()?.row;
        let defined = row.defined.as_ref()?;
        let definition = Definition {
            changed_ns: defined.changed_ns.max(self.definitions().offers.get(&id)?.get(site)?.floor_ns),
            author: defined.author.clone(),
            settings: row.config.settings_for_sites(),
            companions: BTreeMap::new(),
            is_yielding: false,
        };
        Some((row.config.name.clone(), definition))
    }

    fn offer_mut(&mut self, id: StreamId, site: &SiteName) -> Option<&mut Offer> {
        self.definitions_mut().offers.get_mut(&id)?.get_mut(site)
    }

    fn renew_offer(&mut self, id: StreamId, site: &SiteName) {
        /// Cost of renewing one offer, in visited items.
        const RENEWAL_VISITS: usize = 4;
        self.visit(RENEWAL_VISITS);
        let number = self.next_request_number();
        let Some(offer) = self.offer_mut(id, site) else { return };
        offer.number = number;
        offer.tries = 0;
        self.schedule_offer(id, site, Some(self.now()));
    }

    fn schedule_offer(&mut self, id: StreamId, site: &SiteName, due: Option<Time>) {
        let Some(offer) = self.offer_mut(id, site) else { return };
        if let Some(old) = std::mem::replace(&mut offer.due, due) {
            self.definitions_mut().due.remove(&(old, id, site.clone()));
        }
        if let Some(due) = due {
            self.definitions_mut().due.insert((due, id, site.clone()));
            self.wake(Owner::Definitions, due);
        }
    }

    /// Sends the first offer that is due, with its companions. If none is due, returns the time of the next one.
    pub(super) fn send_next_offer(&mut self) -> Progress<Option<Time>> {
        let Some((due, id, site)) = self.definitions().due.first().cloned() else { return Progress::Done(None) };
        if due > self.now() {
            return Progress::Done(Some(due));
        }
        self.definitions_mut().due.pop_first();
        // The offer restarts when the site has a route again.
        if self.sources().unreachable.contains(site.as_str()) {
            self.schedule_offer(id, &site, None);
            return Progress::More;
        }
        let group = self.moving_with(id, &site);
        let definitions: Vec<_> = group.iter().filter_map(|id| self.definition_for(*id, &site)).collect();
        for id in group {
            let pause_ms = self.send_offer(id, &site, &definitions);
            self.schedule_offer(id, &site, pause_ms.map(|pause_ms| self.now().plus_millis(pause_ms)));
        }
        Progress::More
    }

    /// Sends the request after the next commit. Returns the delay before its retransmission, in milliseconds.
    fn send_offer(&mut self, id: StreamId, site: &SiteName, group: &[(String, Definition)]) -> Option<u64> {
        let longest_ms = if self.sources().is_metered(Some(site)) { METERED_REFUSAL_MS_MAX } else { COPY_IDLE_MS };
        let (stream, mut definition) = self.definition_for(id, site)?;
        definition.companions.extend(group.iter().filter(|(other, _)| *other != stream).cloned());
        let Parts { cache, definitions, answers, .. } = self.parts();
        let offer = definitions.offers.get_mut(&id)?.get_mut(site)?;
        let payload = definition.encode();
        cache.cost += super::DEFINITION_BYTE_COST * payload.len() as u64;
        let target = Target::Store { site: Some(site.clone()), stream };
        // No source or mirror has the number 0, so it identifies the response as one to an offer.
        let reply = format!("{}-0-{}", id.0, offer.number);
        answers.push(Answer { reply, ..Answer::new(target, payload) });
        offer.tries = offer.tries.saturating_add(1);
        Some(Backoff { first: COPY_PAUSE_MS_MIN, longest: longest_ms }.nth(offer.tries))
    }

    /// Handles a site's response to the offer with this number. A status from the mesh has no payload, and changes
    /// nothing.
    pub(in crate::keeper::copies) fn on_offer_response(
        &mut self,
        id: StreamId,
        site: &SiteName,
        number: u64,
        payload: &[u8],
    ) {
        let is_stated = self.definitions().set_by_client.contains(&id);
        let Some(offer) = self.offer_mut(id, site) else { return };
        if offer.number != number {
            return;
        }
        let fault = match (serde_json::from_slice(payload), parse_refusal(payload)) {
            (Ok(Verdict::Taken), _) => None,
            // A client has set this definition since the start, so it is the latest, whatever the clocks say. The next
            // retransmission carries a time that the site accepts.
            (Ok(Verdict::HasLater(changed_ns)), _) if is_stated => {
                offer.floor_ns = changed_ns;
                return;
            }
            (Ok(Verdict::HasLater(_)), _) => {
                let cause = "it has later settings, as after a restore of the home; state the right ones again";
                Some((DefinitionState::Conflict, cause.to_owned()))
            }
            (Ok(Verdict::HasOwn), _) => {
                let cause =
                    format!("it has its own stream of this name; 'create --site {site} --at-sites --update' joins it");
                Some((DefinitionState::Conflict, cause))
            }
            (_, Some(error)) => Some(fault_of(&error)),
            (Err(_), None) => return,
        };
        let state = fault.as_ref().map_or(DefinitionState::Current, |(state, _)| *state);
        offer.fault = fault;
        if state == DefinitionState::Current {
            self.schedule_offer(id, site, None);
        }
        self.set_confirmed(id, site, state == DefinitionState::Current);
        if state == DefinitionState::Current {
            self.resume_missing(id, site.as_str());
        }
    }

    fn set_confirmed(&mut self, id: StreamId, site: &SiteName, is_confirmed: bool) {
        let Parts { catalog, cache, sites, .. } = self.parts();
        let Some(defined) = catalog.streams.get_mut(&id).and_then(|stream| stream.row.defined.as_mut()) else { return };
        let confirmed = &mut defined.confirmed;
        let has_changed =
            if is_confirmed { confirmed.insert(site.to_string()) } else { confirmed.remove(site.as_str()) };
        if has_changed {
            if confirmed.len() >= sites.all.len() {
                defined.moving = None;
            }
            cache.touch(id.key(Kind::Stream, 0, 0));
        }
    }
}

impl CopiesView<'_> {
    /// Returns the memory for the offers that a configuration would add, in bytes. `old` is the stream that it updates.
    pub(in crate::keeper) fn added_offer_bytes(&self, config: &StreamConfig, old: Option<StreamId>) -> Option<u64> {
        let has_offers = old.is_some_and(|id| self.definitions.offers.contains_key(&id));
        let begins_offers = config.is_at_sites() && self.sites.own.is_none() && !has_offers;
        if begins_offers { Some(self.sites.all.len() as u64 * OFFER_BYTES) } else { None }
    }

    /// Returns the key `sites` for the information about a stream of the home with a definition.
    pub(in crate::keeper) fn definition_info(&self, id: StreamId) -> Value {
        let defined = self.catalog.stream(id).ok().and_then(|stream| stream.row.defined.as_ref());
        let Some((offers, defined)) = self.definitions.offers.get(&id).zip(defined) else { return Value::Null };
        let mut sites = Vec::new();
        for (site, offer) in offers {
            let is_unreachable = self.sources.unreachable.contains(site.as_str());
            let (state, cause) = match &offer.fault {
                Some((state, cause)) => (*state, Some(cause.as_str())),
                None if defined.confirmed.contains(site.as_str()) => (DefinitionState::Current, None),
                None if is_unreachable => (DefinitionState::Waiting, Some("it is out of reach")),
                None => (DefinitionState::Waiting, None),
            };
            sites.push(merged(json!({ "site": site.as_str(), "state": state.code() }), json!({ "cause": cause })));
        }
        json!({ "sites": sites })
    }
}

fn fault_of(error: &ApiError) -> (DefinitionState, String) {
    let state = match ErrorKind::of(error.code, error.err_code) {
        Some(ErrorKind::Unavailable | ErrorKind::NotEnabled | ErrorKind::UnknownSite) => DefinitionState::Waiting,
        Some(ErrorKind::SubjectsOverlap | ErrorKind::StreamClosed) => DefinitionState::Conflict,
        _ => DefinitionState::Refused,
    };
    (state, reason_text(error.description.as_bytes()))
}
