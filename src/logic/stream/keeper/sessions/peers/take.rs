//! Applies the entries that arrive from another store's MQTT queue: messages, retained values, and changes of
//! subscription filters.

use std::collections::BTreeSet;

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::{class_of, name_for_rules};
use glocal_core::name::RawFilter;

use super::super::entry::{Audience, DemandLevel, ForPeer, Item};
use super::super::fan_out::FanOut;
use super::super::filters::Holders;
use super::super::table::{self, Outcome, Search, Value};
use super::super::{Number, Sessions, ignore_refusal};
use super::wire::Entry;
use crate::clock::NANOS_PER_MILLI;
use crate::config::parse_literal_subject;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Keeper, MissingRows, Progress, done};
use crate::limits::{MQTT_PEER_LOSSY_MS_MAX, MQTT_STEP_ITEMS_MAX};

/// Age from which the live copy of a retained value may have been dropped, in milliseconds.
const LIVE_COPY_DOUBT_MS: u64 = MQTT_PEER_LOSSY_MS_MAX / 2;
/// Source of a fan-out that no session has sent.
const NO_SOURCE: Number = 0;
/// Progress of a site in receiving the home's values for one filter.
#[derive(Debug)]
pub(super) struct Snapshot {
    filter: RawFilter,
    /// Search among the values that the site had at the beginning.
    old: Search,
    /// Hashes of the topics for which the home is known to have a value.
    confirmed: BTreeSet<u64>,
}

impl Sessions {
    /// Runs one step of applying an entry. The step that completes the entry also advances the position.
    pub(super) fn apply(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        entry: &Entry,
    ) -> Result<Progress, MissingRows> {
        let ForPeer { seen, item } = ForPeer::decode(&entry.body).unwrap_or(ForPeer { seen: 0, item: Item::Nothing });
        keeper.cache.cost += entry.body.len() as u64 / READ_BYTES_PER_COST;
        let is_site = keeper.site().is_some();
        if is_site {
            done!(self.settle_writes(keeper, number, seen)?);
        }
        match item {
            Item::Message(audience, _, message) => done!(self.take_message(keeper, number, entry, audience, message)?),
            Item::Want(change) => {
                done!(self.reclaim_memory(keeper));
                if let Some(change) = self.checked_want(keeper, number, change) {
                    self.witness_want(keeper, number, &change.filter, change.want);
                    self.apply_want(keeper, number, &change);
                }
            }
            Item::Unfollowed(filter) => self.unfollow(keeper, &filter),
            Item::Check(digest) => self.check_wants(keeper, number, digest, entry),
            Item::AskList => self.begin_list(keeper, number),
            Item::ListBegin => self.begin_peer_list(keeper, number),
            Item::ListEnd => {
                done!(self.end_peer_list(keeper, number));
                self.note_checked(keeper, number, entry);
            }
            Item::ValuesBegin(filter) if is_site => self.begin_snapshot(keeper, number, filter),
            Item::ValuesEnd(filter) if is_site => done!(self.end_snapshot(keeper, number, &filter)?),
            Item::ValuesEnd(_) => self.end_return(keeper, number, seen),
            Item::Restored(lost_ms) if is_site => {
                self.return_values(keeper, number, lost_ms.saturating_add(entry.age_ms));
            }
            Item::Nothing | Item::ValuesBegin(_) | Item::Restored(_) => {}
        }
        self.advance_past_entry(keeper, number, entry);
        Ok(Progress::Done(()))
    }

    /// Advances this store's position in the peer's queue past an entry.
    fn advance_past_entry(&mut self, keeper: &mut Keeper, number: Number, entry: &Entry) {
        let owes_values = self.owes_values(number);
        let queue = self.queues.change(&mut keeper.cache, number);
        queue.received = entry.seq.saturating_add(1);
        // A retransmitted request for the values must name the same time, even after another restore.
        if !owes_values {
            queue.heard_ns = queue.heard_ns.max(created_ns(keeper, entry));
        }
    }

    /// Completes the pending writes that the home has applied, which are those before the position `seen`.
    fn settle_writes(&mut self, keeper: &mut Keeper, number: Number, seen: u64) -> Result<Progress, MissingRows> {
        for _ in 0..MQTT_STEP_ITEMS_MAX {
            let first = self.peers.get(&number).and_then(|peer| peer.last_values.first());
            let Some((seq, pending)) = first.filter(|(seq, _)| *seq < seen) else { return Ok(Progress::Done(())) };
            let name = pending.name.clone();
            let redelivery = if pending.needs_repeat { done!(read_value(keeper, &name)?) } else { None };
            self.forget_last_value(keeper, number, seq);
            self.confirm_name(keeper, number, &name);
            if let Some(Value { message, ns, .. }) = redelivery {
                self.begin_fan_out(keeper, FanOut::new(message, ns, Audience::Value, Audience::Nobody, NO_SOURCE));
                break;
            }
        }
        Ok(Progress::More)
    }

    /// Applies a message from a peer: updates the retained table, and starts the fan-out. If the home rejects a site's
    /// retained write, it sends its own value back.
    fn take_message(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        entry: &Entry,
        audience: Audience,
        encoded: Bytes,
    ) -> Result<Progress, MissingRows> {
        let (encoded, jobs) = self.take_known_shares(keeper, encoded);
        let encoded = self.charged_to_site(keeper, number, encoded);
        let is_sound = |message: &Message<'_>| {
            parse_literal_subject(message.name).is_some() && message.headers.len() <= HEADERS_BYTES_MAX
        };
        let Some(message) = Message::decode(&encoded).filter(is_sound) else {
            keeper.count_dropped(DropReason::Damaged, 1);
            return Ok(Progress::Done(()));
        };
        let fan_out = FanOut { jobs, ..fan_out_of(keeper, number, entry, audience, encoded.clone()) };
        let is_site = keeper.site().is_some();
        let is_of_region = self.may_accept_from(keeper, number, &message);
        let is_permitted = is_of_region && keeper.author_may_publish(&message, fan_out.ns);

        // The home applies this site's pending value later, so the table keeps that value.
        if is_site
            && is_permitted
            && message.writer.is_some()
            && let Some(seq) = self.peers.get(&number).and_then(|peer| peer.last_values.seq_of(message.name))
        {
            if !fan_out.here.is_value() {
                self.plan_redelivery(keeper, number, seq);
                self.begin_fan_out(keeper, fan_out);
            }
            return Ok(Progress::Done(()));
        }

        // A value that a site returns to a restored home does not replace a newer one.
        let is_returned = !is_site && audience == Audience::Value;
        if is_returned {
            self.note_returned(keeper, number);
            if let Some(newer) = done!(newer_value(keeper, message.name, fan_out.ns)?) {
                // The site has ignored the home's values while its own was pending.
                self.advance_past_entry(keeper, number, entry);
                self.append_value(keeper, number, &newer);
                return Ok(Progress::Done(()));
            }
        }

        let outcome = if is_permitted { Some(done!(self.retain(keeper, &fan_out)?)) } else { None };
        let correction = done!(self.answer_write(keeper, number, entry, &message, outcome.as_ref())?);
        match outcome {
            // The site has acknowledged the message, so its subscribers must get it.
            Some(Outcome::Stale) if !message.is_will && !fan_out.here.is_value() => {
                self.fan_out_stale(keeper, fan_out, correction);
            }
            Some(outcome) => self.fan_out_by_outcome(keeper, fan_out, &outcome),
            None if is_of_region => keeper.count_dropped_in(class_of(message.qos), DropReason::Revoked, 1),
            // A site returns all its values, including those that it may only read, so this is not counted as a drop.
            None if is_returned => {}
            None => keeper.count_dropped_in(class_of(message.qos), DropReason::Confined, 1),
        }
        Ok(Progress::Done(()))
    }

    /// Advances past a message's entry, and schedules the receipt for a retained message. `outcome` is `None` if
    /// the message is not permitted. If the home has rejected a write, it queues its own value for the site and
    /// returns it.
    fn answer_write(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        entry: &Entry,
        message: &Message<'_>,
        outcome: Option<&Outcome>,
    ) -> Result<Progress<Option<Value>>, MissingRows> {
        let is_retained = message.writer.is_some();
        let is_accepted = matches!(outcome, Some(Outcome::Changed | Outcome::Same | Outcome::Cleared));
        // A rejected write has changed nothing, so the step may still read rows.
        let needs_correction = is_retained && !is_accepted && keeper.site().is_none();
        let correction = if needs_correction { done!(read_value(keeper, message.name)?) } else { None };

        // Advance first, so that the entries that this entry causes report it as seen.
        self.advance_past_entry(keeper, number, entry);
        if let Some(value) = &correction {
            self.append_value(keeper, number, value);
        }
        if is_retained {
            self.confirm_name(keeper, number, message.name);
            self.peers.entry(number).and_modify(|peer| peer.receiving.owes_receipt = true);
        }
        Ok(Progress::Done(correction))
    }

    fn begin_snapshot(&mut self, keeper: &Keeper, number: Number, filter: RawFilter) {
        let old = Search::new(keeper, std::slice::from_ref(&filter));
        if let Some(peer) = self.peers.get_mut(&number) {
            peer.snapshot = Some(Snapshot { filter, old, confirmed: BTreeSet::new() });
        }
    }

    /// Records that the home has a value for a topic, so that a running snapshot does not delete it.
    fn confirm_name(&mut self, keeper: &Keeper, number: Number, name: &str) {
        let snapshot = self.peers.get_mut(&number).and_then(|peer| peer.snapshot.as_mut());
        if let Some(snapshot) = snapshot
            && let Some(topic) = parse_literal_subject(name)
            && snapshot.filter.matches(topic)
        {
            snapshot.confirmed.insert(keeper.catalog.hash(name).low);
        }
    }

    /// Deletes the values that the home lacks, one in each step. Then lets new subscriptions read the remaining values.
    fn end_snapshot(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        filter: &RawFilter,
    ) -> Result<Progress, MissingRows> {
        let has_demand = self.filters.all.get(filter).is_some_and(|holders| holders.own.want != DemandLevel::Nothing);
        let Some(peer) = self.peers.get_mut(&number) else { return Ok(Progress::Done(())) };
        let Some(snapshot) = peer.snapshot.as_mut().filter(|snapshot| snapshot.filter == *filter) else {
            // A restart has lost the beginning of the snapshot, so request the values again.
            if has_demand && let Some(holders) = self.filters.all.get(filter) {
                self.append_item(keeper, number, Item::Want(holders.summary().change_for(number, filter, true)));
            }
            return Ok(Progress::Done(()));
        };
        if let Some(old) = done!(snapshot.old.peek(keeper)?) {
            let name = name_for_rules(&old.subject);
            let stays =
                snapshot.confirmed.contains(&keeper.catalog.hash(name).low) || peer.last_values.seq_of(name).is_some();
            if !stays {
                table::remove(keeper, &old)?;
            }
            snapshot.old.advance_past(&old);
            if !stays {
                let Value { message, ns, .. } = Value::deleted(keeper, name);
                self.begin_fan_out(keeper, FanOut::new(message, ns, Audience::Value, Audience::Nobody, NO_SOURCE));
            }
            return Ok(Progress::More);
        }

        peer.snapshot = None;
        if has_demand {
            self.change_filter(keeper, filter, |holders| holders.own.is_synced = true);
        }
        let holders = self.filters.all.get(filter).into_iter().flat_map(Holders::subscriptions);
        self.ready.extend(holders.map(|(client, _)| client).filter(|client| self.scans.contains_key(client)));
        Ok(Progress::Done(()))
    }
}

/// Returns the time at which the peer created an entry, by this store's clock.
fn created_ns(keeper: &Keeper, entry: &Entry) -> u64 {
    keeper.clock.ns.saturating_sub(entry.age_ms.saturating_mul(NANOS_PER_MILLI))
}

/// Returns the fan-out of a message from the peer `source`. Only the home passes the message on to other stores.
fn fan_out_of(keeper: &Keeper, source: Number, entry: &Entry, audience: Audience, encoded: Bytes) -> FanOut {
    let may_lack_live_copy = audience == Audience::Silent && entry.age_ms > LIVE_COPY_DOUBT_MS;
    let here = if may_lack_live_copy { Audience::Value } else { audience };
    let elsewhere = if keeper.site().is_some() { Audience::Nobody } else { audience };
    FanOut::new(encoded, created_ns(keeper, entry), here, elsewhere, source)
}

/// Returns the value of a name in the retained table, or `None` if a row is damaged.
fn read_value(keeper: &mut Keeper, name: &str) -> Result<Progress<Option<Value>>, MissingRows> {
    let Some(read) = ignore_refusal(Value::read(keeper, name))? else { return Ok(Progress::Done(None)) };
    Ok(read.map(Some))
}

/// Returns the value of a name if it was published after `ns`.
fn newer_value(keeper: &mut Keeper, name: &str, ns: u64) -> Result<Progress<Option<Value>>, MissingRows> {
    let Some(value) = done!(read_value(keeper, name)?) else { return Ok(Progress::Done(None)) };
    let exists = Message::decode(&value.message).is_some_and(|message| !message.payload.is_empty());
    let is_newer = exists && value.ns > ns;
    Ok(Progress::Done(if is_newer { Some(value) } else { None }))
}
