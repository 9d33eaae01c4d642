//! Limits the exchange of MQTT messages and filters with a [confined site](glocal_core::access::bundle::Confinement) to
//! the permissions of its region. The home checks both directions.

use bytes::Bytes;
use glocal_core::access::bundle::Region;
use glocal_core::access::identity::Credential;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::share::ShareId;
use glocal_core::name::{REPLY_TOKEN, RawFilter, RawName};
use glocal_core::sender;
use glocal_core::time::UnixTime;

use super::super::entry::{DemandLevel, Item, WantChange};
use super::super::{Number, Sessions};
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::AccountId;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::writers::WRITER_HEADER;

impl Sessions {
    /// Returns the region of a peer, if the peer is a confined site.
    fn confined_region<'k>(&self, keeper: &'k Keeper, number: Number) -> Option<Region<'k>> {
        // Fast path for a tenant without confined sites.
        keeper.sites.confinement.as_ref()?;
        keeper.sites.confined(self.peers.get(&number)?.site.as_ref()?.as_str())
    }

    /// Returns true if a peer may get a message with this name.
    pub(in crate::keeper::sessions) fn may_send_to_peer(&self, keeper: &Keeper, number: Number, name: &str) -> bool {
        self.confined_region(keeper, number)
            .is_none_or(|region| RawName::parse_text(name).is_ok_and(|name| region.may_read(name)))
    }

    /// Returns true if a peer may learn that others have a filter.
    pub(super) fn may_learn(&self, keeper: &Keeper, number: Number, filter: &RawFilter) -> bool {
        self.confined_region(keeper, number).is_none_or(|region| region.may_write_some(&without_share(filter)))
    }

    /// Returns true if an entry may be sent to a peer.
    pub(super) fn may_queue(&self, keeper: &Keeper, number: Number, item: &Item) -> bool {
        if self.confined_region(keeper, number).is_none() {
            return true;
        }
        match item {
            Item::Message(.., encoded) => {
                Message::decode(encoded).is_some_and(|message| self.may_send_to_peer(keeper, number, message.name))
            }
            Item::Want(change) => self.may_learn(keeper, number, &change.filter),
            // These items reveal at most the site's own filters.
            Item::Unfollowed(_) | Item::ValuesBegin(_) | Item::ValuesEnd(_) | Item::Restored(_) => true,
            Item::Check(_) | Item::AskList | Item::ListBegin | Item::ListEnd | Item::Nothing => true,
        }
    }

    /// Returns true if a message from a peer is one that a client of its region could have published.
    pub(super) fn may_accept_from(&self, keeper: &Keeper, number: Number, message: &Message<'_>) -> bool {
        let Some(region) = self.confined_region(keeper, number) else { return true };
        let writes = |name: &[u8]| RawName::parse(name).is_ok_and(|name| region.may_write(name));
        let is_own_author = match Credential::decode(message.author, UnixTime(0)) {
            // The author's permissions, including those on the reply subject, are checked later, as for any peer.
            Some(author) => author.leaf.region.as_ref() == Some(region.name()),
            None => {
                message.reply.is_empty() || message.reply.starts_with(REPLY_TOKEN.as_bytes()) || writes(message.reply)
            }
        };
        is_own_author && writes(message.name.as_bytes()) && sender::claims_only_region(region, message.headers)
    }

    /// Rewrites a retained value without an author, so that the confined site is charged for it. Otherwise, its writer
    /// header could name a client in another region. Values that a restored home has requested keep their writers.
    pub(super) fn charged_to_site(&self, keeper: &Keeper, number: Number, encoded: Bytes) -> Bytes {
        if self.confined_region(keeper, number).is_none() || self.owes_values(number) {
            return encoded;
        }
        let Some(message) = Message::decode(&encoded) else { return encoded };
        if !message.author.is_empty() || message.writer.is_none() {
            return encoded;
        }
        let AccountId(site) = self.account_of(number);
        // The header names the site's account, and leaves the fields about the writer's connection at zero.
        let headers = rewrite_headers(message.headers, &[(WRITER_HEADER, &format!("{site:016x} 0 0 0"))], &[]);
        Message { headers: &headers, ..message }.encode().into()
    }

    /// Returns a peer's demand with a trusted payer, or `None` if no client of its region may subscribe to the filter.
    pub(super) fn checked_want(&self, keeper: &Keeper, number: Number, change: WantChange) -> Option<WantChange> {
        let Some(region) = self.confined_region(keeper, number) else { return Some(change) };
        // An account's hash does not reveal its region, so each confined region gets separate accounts.
        let payer = change.payer.map(|AccountId(name)| AccountId::of(&format!("@{} {name}", region.name())));
        if change.want == DemandLevel::Nothing || region.may_subscribe(&without_share(&change.filter)) {
            return Some(WantChange { payer, ..change });
        }
        None
    }

    /// Compares the lists of filters with all sites again, if the permissions of confined sites have changed.
    pub(super) fn review_permissions(&mut self, keeper: &mut Keeper) {
        if keeper.site().is_some() || self.confinement == keeper.sites.confinement {
            return;
        }
        self.confinement.clone_from(&keeper.sites.confinement);
        for number in self.peers.keys().copied().collect::<Vec<_>>() {
            self.peers.entry(number).and_modify(|peer| peer.needs_check = true);
            self.append_item(keeper, number, Item::AskList);
        }
    }
}

/// Returns the filter for the topics that a filter of the index stands for.
fn without_share(filter: &RawFilter) -> RawFilter {
    ShareId::split(filter).map_or_else(|| filter.clone(), |(_, topics)| topics)
}
