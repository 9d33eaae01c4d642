//! Handles the events (*notes*) that other tasks send to an MQTT session: results of publishes, refusals, and session
//! takeovers. It then writes the acknowledgements that are due.

use glocal_core::deny::{Access, Deny};
use glocal_core::mqtt::stored::Enqueued;
use glocal_core::queue::notes::Note;
use glocal_core::time::Time;
use glocal_wire::mqtt::Code;

use super::end::{MqttEnd, Refusal};
use super::state::{Phase, State};
use super::verdict::{Verdict, unretained};
use crate::deliver::transit;
use crate::limits::WORK_OPERATION;
use crate::message::asked::{PendingRequest, WILL_NUMBER};
use crate::session::client::Effects;
use crate::shared::devices::TakeoverRequest;

impl State {
    /// Handles the notes and the timeouts, and appends the responses that are due.
    pub(super) fn settle(&mut self, now: Time, effects: &mut Effects) -> Result<(), MqttEnd> {
        self.take_notes(now, effects);
        self.tend_store(now, effects);
        let is_home_delayed = || transit::is_home_delayed(&self.identity.shared, self.client.tenant(), now);
        self.answers.expire(now, is_home_delayed);
        self.follow_disconnect();
        self.write_answers(effects)
    }

    /// Discards the session if an operator or an administrator has requested that.
    pub(super) fn follow_disconnect(&mut self) {
        if self.handle().is_disconnected() {
            self.discard(MqttEnd::refused(Code::AdministrativeAction, Deny::Disconnected.template()));
        }
    }

    /// Appends the responses that are due. Returns the reason to close the connection, if there is one.
    pub(super) fn write_answers(&mut self, effects: &mut Effects) -> Result<(), MqttEnd> {
        if let Err(Refusal { code, text }) = self.answers.write(&self.options, &mut effects.replies) {
            return Err(MqttEnd::refused(code, format!("MQTT 3.1.1 cannot refuse a publish in another way: {text}")));
        }
        match self.end.take() {
            Some(end) => Err(end),
            None => Ok(()),
        }
    }

    pub(super) fn take_notes(&mut self, now: Time, effects: &mut Effects) {
        for note in self.handle().take_notes() {
            effects.batch.work.add(WORK_OPERATION);
            match note {
                Note::Delivered(WILL_NUMBER) => self.will_progress.confirm(),
                Note::MissedStream(WILL_NUMBER) => {}
                Note::Delivered(number) => self.answers.on_delivered(number),
                Note::MissedStream(number) => {
                    self.client.tenant().counters().deny(Access::Write, Deny::Unreachable);
                    let text = "the stream for this topic is out of reach: publish the message again later".to_owned();
                    self.answers.miss_stream(number, Refusal { code: Code::Unspecified, text });
                }
                Note::Refused { sid, is_limit } => self.on_refused(sid, is_limit, effects),
                Note::Answer { key, payload } => self.on_store_response(&key, &payload, effects),
                Note::Queued { key, queued } => {
                    if let Some(request) = PendingRequest::parse(&key) {
                        self.on_queued(request, Ok(queued));
                    }
                }
                Note::Store(attempt, event) => self.on_store_event(attempt, event, now, effects),
                Note::Takeover { broker, payload } => self.on_takeover(broker, &payload),
                Note::Claimed => self.follow_claim(),
            }
        }
    }

    /// Passes a store's response to the handler of its request. `key` is the rest of the reply subject.
    fn on_store_response(&mut self, key: &str, payload: &[u8], effects: &mut Effects) {
        match PendingRequest::parse(key) {
            Some(PendingRequest::Commit(number)) => self.on_commit(number, payload),
            Some(request @ (PendingRequest::Queued(_) | PendingRequest::Ordered(_))) => {
                let outcome = match Verdict::refusal_of_sessions(payload) {
                    Some(refusal) => Err(refusal),
                    None => Ok(Enqueued::default()),
                };
                self.on_queued(request, outcome);
            }
            Some(PendingRequest::Open(attempt)) => {
                if let Some(refusal) = Verdict::refusal_of_sessions(payload) {
                    self.on_open_refused(attempt, &refusal, effects);
                }
            }
            Some(PendingRequest::Ticket(_)) | None => {}
        }
    }

    /// Closes the connection if a new connection has claimed its client id. A connection that waits for a session store
    /// gets its `CONNACK` first. Otherwise two clients with one id could evict each other for ever.
    fn follow_claim(&mut self) {
        if matches!(self.phase, Phase::Greeting(_)) && self.store.attached.is_some() {
            return;
        }
        match self.registration.as_ref().and_then(|registration| registration.shared.devices.claim(&registration.key)) {
            Some(TakeoverRequest::Clean) => self.discard(MqttEnd::TakenOver),
            Some(TakeoverRequest::Resume) => self.end = Some(MqttEnd::TakenOver),
            None => {}
        }
    }

    fn on_commit(&mut self, number: u64, payload: &[u8]) {
        match Verdict::read(payload) {
            Verdict::Committed => self.answers.on_stored(number, true),
            Verdict::NoStream => self.answers.on_stored(number, false),
            Verdict::Refused(refusal) => self.answers.refuse_storing(number, refusal),
        }
    }

    fn on_queued(&mut self, request: PendingRequest, outcome: Result<Enqueued, Refusal>) {
        let (PendingRequest::Queued(number) | PendingRequest::Ordered(number)) = request else { return };
        if request == PendingRequest::Ordered(number) {
            self.store.via_store.note_answer();
        }
        match outcome {
            Ok(queued) => {
                self.answers.on_queued(number);
                if let Some(error) = queued.unretained {
                    self.refuse_retaining(number, unretained(&error));
                }
            }
            Err(refusal) => {
                // A publish with the number 0 has no acknowledgement, so only the counter shows its failure.
                if number == 0 {
                    self.count_not_retained();
                }
                self.answers.refuse_queuing(number, refusal);
            }
        }
    }

    /// Refuses a publish whose message is published, but not retained. In MQTT 3.1.1, this closes the connection. The
    /// retransmission then only retains the message, so subscribers and streams do not get it again.
    fn refuse_retaining(&mut self, number: u64, Refusal { code, text }: Refusal) {
        let text = format!("the message is published, but not retained: {text}");
        self.answers.refuse_retaining(number, Refusal { code, text });
    }
}
