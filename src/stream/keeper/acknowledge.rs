//! Acknowledgements. The delivery number is the lease: only the latest delivery of a message can change its state.

use bytes::Bytes;
use glocal_core::headers::Headers;
use glocal_core::limits::{FINISHED_DELIVERIES_MAX, ROW_CACHE_MS};
use serde::Deserialize;

use super::{Address, Answer, Keeper, Operation, Place, Stop, TENANT};
use crate::config::{AckPolicy, read_json};
use crate::rows::{Open, Phase};

/// Delivery that the subject of an acknowledgement names.
struct Delivery {
    place: Place,
    seq: u64,
    number: u64,
    /// State of the message, if this is its latest delivery.
    open: Option<Open>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Nak {
    delay: u64,
}

impl Keeper {
    /// Handles an acknowledgement. An invalid one gets no answer, because some clients take any answer for success.
    pub(super) fn acknowledge(&mut self, operation: &Operation) -> Result<(), Stop> {
        if !operation.rights.is_own() {
            return Ok(());
        }
        let body = operation.payload.trim_ascii();
        let (word, rest) = body.split_at(body.iter().position(|byte| *byte == b' ').unwrap_or(body.len()));
        let mut is_valid = false;
        if let Some(delivery) = self.delivery(&operation.subject) {
            // Delivery numbers can be guessed.
            self.check_reader(delivery.place, operation)?;
            self.catalog.consumer_mut(delivery.place)?.used_at = self.now;
            is_valid = self.apply(&delivery, word, rest.trim_ascii())?;
            if word == b"+NXT" && is_valid {
                return self.pull(delivery.place, operation, rest);
            }
        }
        self.catalog.stale_acknowledgements += u64::from(!is_valid);
        let Some(to) = operation.reply.clone() else { return Ok(()) };
        if is_valid {
            self.output.answers.push(Answer::plain(to, Bytes::new()));
        } else if Headers::decode(&operation.headers).value("Glocal-Tell") == Some("stale") {
            self.output.answers.push(Answer::status(to, "409 Stale Delivery").unordered());
        }
        Ok(())
    }

    /// Reads `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<delivery number>.<time>.<pending>`.
    fn delivery(&self, subject: &str) -> Option<Delivery> {
        let mut tokens = subject.split('.');
        let tokens: [&str; 10] = std::array::from_fn(|_| tokens.next().unwrap_or_default());
        let ["$JS", "ACK", stream, consumer, _, seq, number, _, _, ""] = tokens else { return None };
        let (place, seq, number) =
            (self.catalog.place(stream, consumer).ok()?, seq.parse().ok()?, number.parse().ok()?);
        let open = self.catalog.consumer(place).ok()?.open().get(&seq).copied();
        Some(Delivery { place, seq, number, open: open.filter(|open| open.delivery == number && number != 0) })
    }

    /// Changes the state of a message. Returns false if the acknowledgement is invalid.
    fn apply(&mut self, delivery: &Delivery, word: &[u8], rest: &[u8]) -> Result<bool, Stop> {
        let Delivery { place, seq, number, open } = *delivery;
        let (consumer, is_success) = (self.catalog.consumer(place)?, matches!(word, b"" | b"+ACK" | b"+OK" | b"+NXT"));
        let Some(open) = open else {
            let is_repeated = self.finished.get(&number).is_some_and(|(finished, _)| *finished == place);
            return Ok((is_success || word == b"+TERM") && (is_repeated || !consumer.acknowledges()));
        };
        match word {
            b"+WPI" if open.phase.is_active() => {
                let phase = Phase::Leased(consumer.lease_end(open.deliveries, self.now));
                self.set_open(place, seq, Some(Open { phase, ..open }))?;
            }
            b"-NAK" if open.phase.is_active() => {
                let Nak { delay } = read_json(rest).unwrap_or_default();
                let phase = if delay == 0 { Phase::Due } else { Phase::Delayed(self.now.plus_micros(delay / 1000)) };
                self.retry(place, seq, Open { phase, ..open })?;
            }
            b"-NAK" => {}
            b"+TERM" => {
                match consumer.row.config.dead_letter() {
                    Some(_) => self.give_up(place, seq, open, if rest.is_empty() { b"terminated" } else { rest })?,
                    None => self.finish(place, seq)?,
                }
                self.remember(place, number)?;
            }
            _ if is_success => self.succeed(place, seq, number)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Finishes a delivery. With the policy `all`, each earlier delivery takes one step before that.
    fn succeed(&mut self, place: Place, seq: u64, number: u64) -> Result<(), Stop> {
        let (cursor, consumer) = (self.job.as_ref().map_or(0, |job| job.cursor), self.catalog.consumer(place)?);
        let mut open = consumer.open().range(cursor..).inspect(|_| self.cache.visit(1));
        let is_earlier = |(_, other): &(&u64, &Open)| (1..number).contains(&other.delivery);
        let earlier = if consumer.row.config.ack_policy == AckPolicy::All { open.find(is_earlier) } else { None };
        let (next, number) = earlier.map_or((seq, number), |(seq, other)| (*seq, other.delivery));
        self.finish(place, next)?;
        self.remember(place, number)?;
        self.catalog.tenant.acknowledged += 1;
        if next == seq {
            return Ok(());
        }
        self.job().cursor = next;
        Err(Stop::More)
    }

    /// Remembers a finished delivery, so that a repeated acknowledgement is answered again.
    fn remember(&mut self, place: Place, number: u64) -> Result<(), Stop> {
        self.finished.insert(number, (place, self.catalog.consumer(place)?.lease_end(1, self.now)));
        if self.finished.len() > FINISHED_DELIVERIES_MAX || self.finished_bytes() > self.memory_bytes_max / 8 {
            self.finished.pop_first();
        }
        self.agenda.wake(TENANT, self.now.plus_millis(ROW_CACHE_MS));
        Ok(())
    }

    /// Ends a delivery without success. The message gets the state `open`, unless this was its last delivery.
    pub(super) fn retry(&mut self, place: Place, seq: u64, open: Open) -> Result<(), Stop> {
        if self.catalog.consumer(place)?.row.config.is_last(open.deliveries) {
            return self.give_up(place, seq, open, b"too many deliveries");
        }
        self.set_open(place, seq, Some(open))
    }

    /// Ends the pulls of a requester that has gone. Cancels the delivery with the subject `reply`, which does not count.
    pub(crate) fn undelivered(&mut self, to: &Address, reply: &str) {
        if !self.is_open() {
            return;
        }
        self.gone.insert(to.clone());
        if let Some(Delivery { place, seq, open: Some(open), .. }) = self.delivery(reply)
            && matches!(open.phase, Phase::Leased(_))
        {
            let open = Open { deliveries: open.deliveries - 1, delivery: 0, phase: Phase::Due, ..open };
            self.catalog.tenant.delivered -= u64::from(self.set_open(place, seq, Some(open)).is_ok());
        }
    }
}
