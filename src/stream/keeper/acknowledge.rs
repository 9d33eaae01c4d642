//! Acknowledgements.
//!
//! The latest delivery of a message can change its state in every way. An earlier delivery can only finish it: a worker that
//! prefetches is always some deliveries behind, and would otherwise never finish anything. A *fence* takes that right away.

use bytes::Bytes;
use glocal_core::limits::{FINISHED_DELIVERIES_MAX, ROW_CACHE_MS};
use glocal_core::time::Time;
use serde::Deserialize;

use super::advisory::Event;
use super::headers::raw_value;
use super::{Address, Answer, Keeper, Operation, Place, Stop, TENANT};
use crate::clock::duration_ns;
use crate::config::{AckPolicy, read_json};
use crate::rows::{Open, Phase};

/// Body of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Word<'b> {
    Done,
    /// Done, with the request of a pull.
    Next(&'b [u8]),
    InProgress,
    Retry {
        delay_ns: u64,
    },
    Terminate {
        reason: &'b [u8],
    },
}

/// Delivery that the subject of an acknowledgement names.
#[derive(Clone, Copy)]
struct Delivery {
    place: Place,
    seq: u64,
    number: u64,
    /// State of the message, if this is its latest delivery.
    latest: Option<Open>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Nak {
    delay: u64,
}

impl<'b> Word<'b> {
    fn parse(body: &'b [u8]) -> Option<Self> {
        let body = body.trim_ascii();
        let after = |word: &str| body.strip_prefix(word.as_bytes()).map(<[u8]>::trim_ascii);
        if let Some(request) = after("+NXT") {
            return Some(Self::Next(request));
        }
        if let Some(delay) = after("-NAK") {
            return Some(Self::Retry { delay_ns: delay_ns(delay).unwrap_or(0) });
        }
        if let Some(reason) = after("+TERM") {
            return Some(Self::Terminate { reason });
        }
        match body.split(|byte| *byte == b' ').next()? {
            b"" | b"+ACK" | b"+OK" => Some(Self::Done),
            b"+WPI" => Some(Self::InProgress),
            _ => None,
        }
    }

    const fn is_success(self) -> bool {
        matches!(self, Self::Done | Self::Next(_))
    }
}

/// Reads the delay of a `-NAK`: `{"delay":5000000000}` or `5s`.
fn delay_ns(text: &[u8]) -> Option<u64> {
    if text.starts_with(b"{") {
        return read_json::<Nak>(text).ok().map(|nak| nak.delay);
    }
    duration_ns(std::str::from_utf8(text).ok()?)
}

impl Keeper {
    /// Handles an acknowledgement. An invalid one gets no answer, because some clients take any answer for success.
    pub(super) fn acknowledge(&mut self, operation: &Operation) -> Result<(), Stop> {
        if !operation.rights.is_own() {
            return Ok(());
        }
        let asks_for_fence =
            raw_value(&operation.headers, "Glocal-Tell").is_some_and(|value| value.trim_ascii() == b"stale");
        let delivery = self.delivery(&operation.subject);
        let mut is_valid = false;
        if let (Some(delivery), Some(word)) = (delivery, Word::parse(&operation.payload)) {
            // Delivery numbers can be guessed.
            self.check_reader(delivery.place, operation)?;
            let consumer = self.catalog.consumer_mut(delivery.place)?;
            consumer.used_at = self.now;
            let is_fenced = asks_for_fence || consumer.row.config.is_fenced();
            is_valid = match delivery.latest {
                Some(open) => self.answer_latest(delivery, open, word, is_fenced).map(|()| true)?,
                None => self.answer_earlier(delivery, word, is_fenced)?,
            };
            if let (Word::Next(request), true) = (word, is_valid) {
                return self.pull(delivery.place, operation, request);
            }
        }
        self.catalog.stale_acknowledgements += u64::from(!is_valid);
        let Some(to) = operation.reply.clone() else { return Ok(()) };
        if is_valid {
            self.output.answers.push(Answer::plain(to, Bytes::new()));
        } else if asks_for_fence {
            self.output.answers.push(Answer::status(to, "409 Stale Delivery").unordered());
        } else if delivery.is_none() {
            self.output.answers.push(Answer::no_responders(to, &operation.subject));
        }
        Ok(())
    }

    /// Reads `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<delivery number>.<time>.<pending>`.
    fn delivery(&self, subject: &str) -> Option<Delivery> {
        let mut tokens = subject.split('.');
        let tokens: [&str; 10] = std::array::from_fn(|_| tokens.next().unwrap_or_default());
        let ["$JS", "ACK", stream, consumer, _, seq, number, _, _, ""] = tokens else { return None };
        let place = self.catalog.place(stream, consumer).ok()?;
        let seq = seq.parse().ok()?;
        let number = number.parse().ok()?;
        let open = self.catalog.consumer(place).ok()?.open().get(&seq).copied();
        Some(Delivery { place, seq, number, latest: open.filter(|open| open.delivery == number && number != 0) })
    }

    /// Changes the state of a message for its latest delivery.
    fn answer_latest(&mut self, delivery: Delivery, open: Open, word: Word<'_>, is_fenced: bool) -> Result<(), Stop> {
        let Delivery { place, seq, number, .. } = delivery;
        let consumer = self.catalog.consumer(place)?;
        match word {
            Word::Done | Word::Next(_) => {
                self.succeed(delivery, is_fenced)?;
                if !is_fenced && !matches!(open.phase, Phase::Leased(_)) {
                    self.catalog.consumer_mut(place)?.late_at = Some(self.now);
                }
            }
            Word::InProgress | Word::Retry { .. } if !open.phase.is_active() => {}
            Word::InProgress => {
                let phase = Phase::Leased(consumer.lease_end(open.deliveries, self.now));
                self.set_open(place, seq, Some(Open { phase, ..open }))?;
            }
            Word::Retry { delay_ns } => {
                let due = self.now.plus_micros(delay_ns / 1000);
                let phase = if delay_ns == 0 { Phase::Due } else { Phase::Delayed(due) };
                self.retry(place, seq, Open { phase, ..open })?;
                self.advise(Event::Retried, place, seq, open)?;
            }
            Word::Terminate { reason } => {
                match consumer.row.config.dead_letter() {
                    Some(_) => {
                        self.give_up(place, seq, open, if reason.is_empty() { b"terminated" } else { reason })?;
                    }
                    None => self.finish(place, seq)?,
                }
                self.remember(place, number)?;
                self.advise(Event::Terminated { reason }, place, seq, open)?;
            }
        }
        Ok(())
    }

    /// Handles the answer to a delivery whose message was delivered again, or is not open. Returns false if it is invalid.
    fn answer_earlier(&mut self, delivery: Delivery, word: Word<'_>, is_fenced: bool) -> Result<bool, Stop> {
        let Delivery { place, seq, number, .. } = delivery;
        let consumer = self.catalog.consumer(place)?;
        // An unfenced worker that repeats itself after a whole lease is late.
        let is_recent = |until: Time| is_fenced || until > self.now;
        let is_repeated =
            self.finished.get(&number).is_some_and(|&(finished, until)| finished == place && is_recent(until));
        if is_repeated || !consumer.acknowledges() {
            return Ok(!is_fenced || word.is_success() || matches!(word, Word::Terminate { .. }));
        }
        if is_fenced || number == 0 || number > self.catalog.tenant.delivery {
            return Ok(false);
        }
        if word.is_success() && number > consumer.late_floor && seq <= consumer.position.delivered {
            self.succeed(delivery, false)?;
            self.catalog.consumer_mut(place)?.late_at = Some(self.now);
            return Ok(true);
        }
        // Nothing is left to do for a message that is done or has expired, and its worker must not wait for a timeout.
        Ok(seq <= consumer.position.looked && !consumer.open().contains_key(&seq))
    }

    /// Finishes a message if it is open. With the policy `all`, each lower sequence takes one step before that.
    fn succeed(&mut self, delivery: Delivery, is_fenced: bool) -> Result<(), Stop> {
        let Delivery { place, seq, number, .. } = delivery;
        let consumer = self.catalog.consumer(place)?;
        if consumer.row.config.ack_policy == AckPolicy::All {
            let cursor = self.job.as_ref().map_or(0, |job| job.cursor);
            let is_covered =
                |open: &Open| if is_fenced { (1..number).contains(&open.delivery) } else { open.deliveries > 0 };
            let mut lower = consumer.open().range(cursor..seq).inspect(|_| self.cache.visit(1));
            if let Some((&lower, &open)) = lower.find(|(_, open)| is_covered(open)) {
                self.count_done(place, lower, open.delivery)?;
                self.job().cursor = lower;
                return Err(Stop::More);
            }
        }
        if let Some(&open) = consumer.open().get(&seq) {
            self.count_done(place, seq, open.delivery)?;
        }
        Ok(())
    }

    fn count_done(&mut self, place: Place, seq: u64, number: u64) -> Result<(), Stop> {
        self.finish(place, seq)?;
        self.catalog.tenant.acknowledged += 1;
        self.remember(place, number)
    }

    /// Remembers a finished delivery, so that a repeated acknowledgement is answered again.
    fn remember(&mut self, place: Place, number: u64) -> Result<(), Stop> {
        if number == 0 {
            return Ok(());
        }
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
        self.lose_requester(to);
        if let Some(Delivery { place, seq, latest: Some(open), .. }) = self.delivery(reply)
            && matches!(open.phase, Phase::Leased(_))
        {
            let open = Open { deliveries: open.deliveries - 1, delivery: 0, phase: Phase::Due, ..open };
            self.catalog.tenant.delivered -= u64::from(self.set_open(place, seq, Some(open)).is_ok());
        }
    }
}
