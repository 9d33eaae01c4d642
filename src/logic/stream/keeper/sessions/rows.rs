//! Encodes and loads the stored state of MQTT sessions: the rows of the kind [`Kind::Session`]. A store reads all of
//! them when it opens. The field `stream` of a key names a table:
//!
//! | table | `a` | `b` | contents |
//! | --- | --- | --- | --- |
//! | 0 | session | | the counts of its queue, and the retained messages that it is owed |
//! | 1 | session | | a persistent session of a client, with its will |
//! | 2 | session | hash of the text | a subscription |
//! | 3 | session | use and packet id | a packet id of QoS 2: a zero, and for a publish its fingerprint and time |
//! | 4 | session | | the store of a peer session, and its state after a restore |
//! | 5 | session | hash of the filter | a demand of that peer |
//! | 6 | session | sequence | the last retained message of a topic in the peer's queue |
//! | 7 | hash of the filter | | the demand of this store's clients |
//! | 8 | number | 0, 1 | an unfinished fan-out, and its next receiver |

use bytes::Bytes;
use glocal_core::mqtt::stored::{Notice, Subscription, Will};
use glocal_core::name::{RawFilter, SiteName};
use glocal_core::time::Time;

use super::clients::{Client, PacketId, PacketIdUse, StoredWill};
use super::entry::{Audience, DemandLevel, read_filter, read_variant};
use super::fan_out::FanOut;
use super::filters::{Demand, OwnDemand};
use super::peers::{LastValue, Peer};
use super::queues::QUEUE_TABLE;
use super::scan::OwedValues;
use super::{Number, Sessions};
use crate::clock::NANOS_PER_SECOND;
use crate::codec::{Read, Write as _};
use crate::keeper::Keeper;
use crate::keeper::bounds::ledger::AccountId;
use crate::key::{Key, Kind};
use crate::store::Row;

const CLIENT_TABLE: u32 = 1;
const SUBSCRIPTION_TABLE: u32 = 2;
const PACKET_ID_TABLE: u32 = 3;
const PEER_TABLE: u32 = 4;
const WANT_TABLE: u32 = 5;
const LAST_VALUE_TABLE: u32 = 6;
const OWN_TABLE: u32 = 7;
const FAN_OUT_TABLE: u32 = 8;

/// Bit in the key of a packet id that marks [`PacketId::Releasing`].
const RELEASING: u64 = 1 << 16;

/// Values of `b` in the keys of a fan-out's two rows.
const MESSAGE_PART: u64 = 0;
const PROGRESS_PART: u64 = 1;
/// Work of starting one session or filter, in visits (see `Cache::visit`).
const START_VISITS: usize = 8;
impl Keeper {
    /// Writes a row of the session store with the encoder `write`, or deletes the row if `write` is `None`.
    fn put_session_row(&mut self, table: u32, (a, b): (u64, u64), write: Option<impl FnOnce(&mut Vec<u8>)>) {
        let value = write.map(|write| {
            let mut value = Vec::new();
            write(&mut value);
            value
        });
        self.cache.put(Key::new(Kind::Session, table, a, b), value);
    }

    pub(super) fn store_subscription(&mut self, number: Number, id: u64, subscription: Option<&Subscription>) {
        let write = subscription.map(|Subscription { text, filters, options, id, wants_sender }| {
            |out: &mut Vec<u8>| {
                out.bytes(text.as_bytes())
                    .number((*options).into())
                    .number((*id).into())
                    .number((*wants_sender).into());
                for filter in filters.iter() {
                    out.bytes(filter.as_str().as_bytes());
                }
            }
        });
        self.put_session_row(SUBSCRIPTION_TABLE, (number.into(), id), write);
    }

    pub(super) fn store_own(&mut self, filter: &RawFilter, own: OwnDemand) {
        let hash = self.catalog.hash(filter.as_str());
        let write = |out: &mut Vec<u8>| {
            out.bytes(filter.as_str().as_bytes())
                .number(own.want as u64)
                .number(own.is_synced.into())
                .number(own.unused_ns)
                .number(own.payer.0);
        };
        let write = if own.want == DemandLevel::Nothing { None } else { Some(write) };
        self.put_session_row(OWN_TABLE, (hash.high, hash.low), write);
    }

    /// Writes the row of a peer session, or deletes it.
    pub(super) fn store_peer(&mut self, number: Number, peer: Option<&Peer>) {
        let write = peer.map(|peer| {
            let name = SiteName::store_name(peer.site.as_ref());
            move |out: &mut Vec<u8>| {
                out.bytes(name.as_bytes()).number(peer.has_answered.into());
                out.number(peer.recovery.unchecked_ns).number(peer.recovery.owes_values.into());
            }
        });
        self.put_session_row(PEER_TABLE, (number.into(), 0), write);
    }

    pub(super) fn store_want(&mut self, filter: &RawFilter, Demand { peer: number, want, payer }: Demand) {
        let id = self.catalog.hash(filter.as_str()).low;
        let write = |out: &mut Vec<u8>| {
            out.bytes(filter.as_str().as_bytes()).number(want as u64).number(payer.0);
        };
        let write = if want == DemandLevel::Nothing { None } else { Some(write) };
        self.put_session_row(WANT_TABLE, (number.into(), id), write);
    }

    pub(super) fn store_last_value(&mut self, number: Number, seq: u64, value: Option<&LastValue>) {
        let write = value.map(|LastValue { name, bytes, writer, is_unwanted, needs_repeat }| {
            move |out: &mut Vec<u8>| {
                out.bytes(name.as_bytes()).number(*bytes).number((*is_unwanted).into()).number((*needs_repeat).into());
                if let Some(writer) = writer {
                    out.number(writer.0);
                }
            }
        });
        self.put_session_row(LAST_VALUE_TABLE, (number.into(), seq), write);
    }
}

impl Client {
    /// Writes the row of a persistent session, or deletes it if the session has ended.
    pub(super) fn store(&self, keeper: &mut Keeper, number: Number) {
        let write = |out: &mut Vec<u8>| {
            out.bytes(self.key.as_bytes()).bytes(&self.credential);
            out.number(self.expiry_seconds.into()).number(self.absent_ns);
            if let Some(StoredWill { will, connection, connected_ns, .. }) = self.will.as_deref() {
                out.bytes(&will.message).number(will.delay_seconds.into());
                out.number((*connection).into()).number(*connected_ns);
            }
        };
        let write = if self.has_ended { None } else { Some(write) };
        keeper.put_session_row(CLIENT_TABLE, (number.into(), 0), write);
    }

    fn decode(read: &mut Read<'_>) -> Option<Self> {
        let key = read.text()?.into();
        let credential = Bytes::copy_from_slice(read.bytes()?);
        let expiry_seconds = read.number_u32()?;
        let absent_ns = read.number()?;
        let mut client = Self { credential, expiry_seconds, absent_ns, is_loaded: true, ..Self::new(key, true) };
        if !read.is_empty() {
            let will = Will { message: Bytes::copy_from_slice(read.bytes()?), delay_seconds: read.number_u32()? };
            let connection = read.number_u32()?;
            client.will = Some(Box::new(StoredWill { will, connection, connected_ns: read.number()?, due: None }));
        }
        Some(client)
    }
}

impl PacketId {
    pub(super) fn store(self, keeper: &mut Keeper, number: Number, is_used: bool) {
        let (b, taken) = match self {
            Self::Unreleased(id, taken) => (u64::from(id), taken),
            Self::Releasing(id) => (RELEASING | u64::from(id), PacketIdUse::default()),
        };
        let write = |out: &mut Vec<u8>| {
            // An old row has only this zero.
            out.push(0);
            if taken.fingerprint != 0 {
                out.number(taken.fingerprint);
                out.number(taken.sent_at.0);
            }
        };
        let write = if is_used { Some(write) } else { None };
        keeper.put_session_row(PACKET_ID_TABLE, (number.into(), b), write);
    }

    fn decode(key: Key, read: &mut Read<'_>) -> Option<Self> {
        let id = u16::try_from(key.b & !RELEASING).ok()?;
        // Skip the leading zero.
        let fingerprint = read.number().and_then(|_| read.number()).unwrap_or(0);
        let taken = PacketIdUse { fingerprint, sent_at: Time(read.number().unwrap_or(0)) };
        Some(if key.b & RELEASING == 0 { Self::Unreleased(id, taken) } else { Self::Releasing(id) })
    }
}

impl FanOut {
    /// Stores the next receiver of the fan-out. The first call also stores the message, under the number `first_row`.
    pub(super) fn store(&mut self, keeper: &mut Keeper, first_row: u64) {
        if self.row.is_none() {
            let write = |out: &mut Vec<u8>| {
                out.number(self.ns).number(self.here as u64).number(self.elsewhere as u64).number(self.source.into());
                out.extend_from_slice(&self.message);
            };
            keeper.put_session_row(FAN_OUT_TABLE, (first_row, MESSAGE_PART), Some(write));
        }
        let row = *self.row.get_or_insert(first_row);
        let write_next = |out: &mut Vec<u8>| {
            out.number(self.next.into());
        };
        keeper.put_session_row(FAN_OUT_TABLE, (row, PROGRESS_PART), Some(write_next));
    }

    /// Deletes the rows of the fan-out, if it has any.
    pub(super) fn delete_rows(&self, keeper: &mut Keeper) {
        let Some(row) = self.row else { return };
        for part in [MESSAGE_PART, PROGRESS_PART] {
            keeper.cache.put(Key::new(Kind::Session, FAN_OUT_TABLE, row, part), None);
        }
    }
}

impl Sessions {
    pub(super) const fn is_queue_row(key: Key) -> bool {
        key.stream == QUEUE_TABLE
    }

    /// Returns the value of a queue's row, or `None` if the queue was deleted.
    pub(super) fn encode_queue(&self, key: Key) -> Option<Bytes> {
        let number = key.a.try_into().ok()?;
        let mut out = self.queues.encode(number)?;
        self.owed_values(number).encode_into(&mut out);
        Some(out.into())
    }

    /// Loads a row. Rows must be loaded in the order of their keys. Returns `None` if the row is damaged.
    pub(super) fn load(&mut self, Row { key, value }: &Row) -> Option<()> {
        let read = &mut Read(value);
        // In all other tables, `a` is the number of a session.
        match key.stream {
            OWN_TABLE => return self.load_own(read),
            FAN_OUT_TABLE => return self.load_fan_out(*key, value),
            _ => {}
        }
        let number = Number::try_from(key.a).ok()?;
        self.last_number = self.last_number.max(number);
        match key.stream {
            QUEUE_TABLE => {
                self.queues.load(number, read)?;
                self.loaded_scans.extend(OwedValues::decode(read).map(|owed| (number, owed)));
            }
            CLIENT_TABLE => self.insert_client(number, Client::decode(read)?),
            SUBSCRIPTION_TABLE => self.load_subscription(number, key.b, decode_subscription(read)?),
            PACKET_ID_TABLE => {
                let id = PacketId::decode(*key, read)?;
                self.client_of_row(number).packet_ids.insert(id);
            }
            PEER_TABLE => {
                let site = SiteName::parse_store(read.text()?).ok()?;
                let has_answered = read.number()? != 0;
                let mut peer = Peer::new(site, has_answered);
                peer.recovery.unchecked_ns = read.number().unwrap_or(0);
                peer.recovery.owes_values = read.number() == Some(1);
                self.peers.insert(number, Box::new(peer));
            }
            WANT_TABLE => {
                let filter = read_filter(read)?;
                let want = read_variant(read, &DemandLevel::ALL)?;
                let payer = read.number().map_or(self.account_of(number), AccountId);
                self.load_want(&filter, Demand { peer: number, want, payer });
            }
            LAST_VALUE_TABLE => {
                let name = read.text()?.into();
                let bytes = read.number()?;
                let is_unwanted = read.number()? != 0;
                let needs_repeat = read.number()? != 0;
                let writer = read.number().map(AccountId);
                self.load_last_value(number, key.b, LastValue { name, bytes, writer, is_unwanted, needs_repeat });
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns the session that a row belongs to. If it is missing, creates an ended session, which only deletes its
    /// rows.
    pub(super) fn client_of_row(&mut self, number: Number) -> &mut Client {
        self.clients.entry(number).or_insert_with(|| {
            let ended = Client { is_persistent: true, has_ended: true, ..Client::default() };
            self.maintenance.ended.insert(number);
            Box::new(ended)
        })
    }

    fn load_own(&mut self, read: &mut Read<'_>) -> Option<()> {
        let filter = read_filter(read)?;
        let want = read_variant(read, &DemandLevel::ALL)?;
        let is_synced = read.number()? != 0;
        let unused_ns = read.number()?;
        let last_payer = read.number().map_or(AccountId::NOBODY, AccountId);
        let holders = self.holders(&filter);
        let own = OwnDemand { want, is_synced, unused_ns, payer: holders.subscriber().unwrap_or(last_payer) };
        holders.own = own;
        self.filters.unused.replace(None, own.unused(&filter));
        Some(())
    }

    fn load_fan_out(&mut self, key: Key, value: &Bytes) -> Option<()> {
        let read = &mut Read(value);
        if key.b != MESSAGE_PART {
            self.fan_outs.back_mut().filter(|last| last.row == Some(key.a))?.next = read.number_u32()?;
            return Some(());
        }
        let ns = read.number()?;
        let here = read_variant(read, &Audience::ALL)?;
        let elsewhere = read_variant(read, &Audience::ALL)?;
        let source = read.number_u32()?;
        let fan_out = FanOut::new(value.slice_ref(read.0), ns, here, elsewhere, source);
        self.fan_outs.push_back(FanOut { row: Some(key.a), ..fan_out });
        Some(())
    }

    /// Starts a store that has loaded all its rows. No session has a connection at this point.
    pub(super) fn start(&mut self, keeper: &mut Keeper) {
        keeper.cache.visit(START_VISITS * (self.clients.len() + self.filters.all.len()));
        self.open_accounts(keeper);
        for number in self.by_key.values().copied().collect::<Vec<_>>() {
            self.start_client(keeper, number);
        }
        let is_ownerless = |number: &Number| !self.clients.contains_key(number) && !self.peers.contains_key(number);
        self.maintenance.ended.extend(self.queues.all().map(|(number, _)| number).filter(is_ownerless));
        self.start_peers(keeper);
        self.resume_scans(keeper);
        self.maintenance.review();

        let mut interests = Vec::new();
        for (filter, holders) in &mut self.filters.all {
            let local = holders.local_want();
            if !keeper.sites.has_peers() && holders.own.want == DemandLevel::Nothing {
                // Without sites, this demand has no row.
                holders.own.want = local;
                holders.own.payer = holders.subscriber().unwrap_or(AccountId::NOBODY);
            }
            // Clean sessions did not survive the restart, so the stored demand may be too high.
            if holders.own.want != local && (holders.own.want, local) != (DemandLevel::Values, DemandLevel::Nothing) {
                self.maintenance.unreviewed.push(filter.clone());
            }
            interests.push((filter.clone(), holders.summary().interest_in(filter)));
        }
        keeper.notify_now(Notice::Loaded(interests));
    }

    /// Marks a loaded session as disconnected, and schedules its will and its expiry.
    fn start_client(&mut self, keeper: &mut Keeper, number: Number) {
        let ns = keeper.clock.ns;
        if self.clients.get(&number).is_some_and(|client| client.absent_ns == 0) {
            self.change_client(keeper, number, |client| client.absent_ns = ns);
        }
        if let Some(client) = self.clients.get_mut(&number)
            && let Some(will) = &mut client.will
        {
            let delay_ns = u64::from(will.will.delay_seconds) * NANOS_PER_SECOND;
            will.due = Some(keeper.clock.time_at(keeper.clock.age_start_ns(client.absent_ns) + delay_ns));
        }
        self.schedule_expiry(keeper, number);
    }
}

fn decode_subscription(read: &mut Read<'_>) -> Option<Subscription> {
    let text = read.text()?.into();
    let options = read.number()?.try_into().ok()?;
    let id = read.number_u32()?;
    let wants_sender = read.number()? != 0;
    let mut filters = Vec::new();
    while !read.is_empty() {
        filters.push(read_filter(read)?);
    }
    Some(Subscription { text, filters: filters.into(), options, id, wants_sender })
}
