//! Holds the operator's *questions*, queries for other brokers, at the controller until the broker has responded.
//!
//! A site behind NAT cannot be dialled, so a question waits for the broker's next request for its bundle, and the
//! broker posts the response. Each broker has at most one open question. A question expires unless the operator's
//! command keeps polling for it, so no response stays in memory for long.

use std::collections::BTreeMap;

use glocal_core::name::NodeId;
use glocal_core::time::Time;
use glocal_protocol::remote::Query;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum size of a broker's response, in bytes. The controller holds it in memory until the operator has read it.
pub const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Time after which a question is dropped if its command does not poll again, in milliseconds.
const ABANDONED_MS: u64 = 10_000;
/// Maximum number of times that a question is sent. A broker that ignores it would otherwise call in a loop.
const DELIVERIES_MAX: u32 = 3;

/// State of a question, as its command sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Another command's question for the same broker is still open.
    Behind,
    /// The question has just been queued.
    New,
    /// The question has waited for the broker's call since this time.
    Queued(Time),
    /// The question was sent to the broker at this time.
    Delivered(Time),
    /// The broker has responded with this text. **The text is not validated.**
    Answered(String),
}

/// The open question of each broker.
#[derive(Debug, Default)]
pub struct Questions {
    open: Mutex<BTreeMap<NodeId, Question>>,
    changes: watch::Sender<()>,
}

#[derive(Debug)]
struct Question {
    id: u64,
    query: Query,
    /// Last time at which the operator's command polled for the response.
    polled_at: Time,
    deliveries: u32,
    stage: Stage,
}

impl Question {
    const fn is_deliverable(&self) -> bool {
        self.deliveries < DELIVERIES_MAX && !matches!(self.stage, Stage::Answered(_))
    }
}

impl Questions {
    /// Queues a question, or keeps the question with this id open. A response is returned only once.
    pub fn ask(&self, broker: &NodeId, id: u64, query: &Query, now: Time) -> Stage {
        self.drop_abandoned(now);
        let mut open = self.open.lock();
        let Some(question) = open.get_mut(broker) else {
            let question =
                Question { id, query: query.clone(), polled_at: now, deliveries: 0, stage: Stage::Queued(now) };
            open.insert(broker.clone(), question);
            self.changes.send_replace(());
            return Stage::New;
        };
        if question.id != id {
            return Stage::Behind;
        }
        question.polled_at = now;
        if !matches!(question.stage, Stage::Answered(_)) {
            return question.stage.clone();
        }
        match open.remove(broker) {
            Some(answered) => answered.stage,
            None => Stage::Behind,
        }
    }

    /// Drops a question that will get no response.
    pub fn withdraw(&self, broker: &NodeId, id: u64) {
        self.open.lock().retain(|asked, question| asked != broker || question.id != id);
    }

    /// Drops the questions whose commands have stopped polling.
    pub fn drop_abandoned(&self, now: Time) {
        self.open.lock().retain(|_, question| now < question.polled_at.plus_millis(ABANDONED_MS));
    }

    /// Returns a receiver that is notified of each later question and response.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns true if [`Self::deliver`] has a question for this broker.
    pub fn waits_for(&self, broker: &NodeId) -> bool {
        self.open.lock().get(broker).is_some_and(Question::is_deliverable)
    }

    /// Returns the question to send to a broker, with its id.
    pub fn deliver(&self, broker: &NodeId, now: Time) -> Option<(u64, Query)> {
        let mut open = self.open.lock();
        let question = open.get_mut(broker).filter(|question| question.is_deliverable())?;
        question.deliveries += 1;
        question.stage = Stage::Delivered(now);
        Some((question.id, question.query.clone()))
    }

    /// Returns true if the question with this id was sent to this broker, which has not responded yet.
    pub fn expects(&self, broker: &NodeId, id: u64) -> bool {
        let open = self.open.lock();
        open.get(broker).is_some_and(|question| question.id == id && matches!(question.stage, Stage::Delivered(_)))
    }

    /// Keeps a broker's response for the operator's command. Drops it if no question with this id is open.
    pub fn answer(&self, broker: &NodeId, id: u64, text: String) {
        if let Some(question) = self.open.lock().get_mut(broker)
            && question.id == id
        {
            question.stage = Stage::Answered(text);
            self.changes.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: Query = Query::Log(5);

    fn broker(name: &str) -> NodeId {
        NodeId::parse(name).unwrap()
    }

    #[test]
    fn only_the_asked_broker_answers_and_only_the_asking_command_gets_it() {
        let (questions, now) = (Questions::default(), Time(0));
        let (asked, other) = (broker("north/b1"), broker("south/b1"));
        assert_eq!(questions.ask(&asked, 7, &LOG, now), Stage::New);
        assert!(!questions.expects(&asked, 7), "it has not got the question yet");
        assert_eq!(questions.deliver(&other, now), None);
        assert_eq!(questions.deliver(&asked, now), Some((7, LOG)));
        assert!(questions.expects(&asked, 7) && !questions.expects(&asked, 8) && !questions.expects(&other, 7));
        questions.answer(&other, 7, "forged".to_owned());
        assert_eq!(questions.ask(&asked, 7, &LOG, now), Stage::Delivered(now));

        questions.answer(&asked, 7, "real".to_owned());
        assert!(!questions.expects(&asked, 7) && !questions.waits_for(&asked));
        assert_eq!(questions.ask(&asked, 8, &LOG, now), Stage::Behind);
        assert_eq!(questions.ask(&asked, 7, &LOG, now), Stage::Answered("real".to_owned()));
        assert_eq!(questions.ask(&asked, 8, &LOG, now), Stage::New);
    }

    #[test]
    fn a_question_is_sent_a_few_times_and_ends_with_its_command() {
        let (questions, asked) = (Questions::default(), broker("north/b1"));
        questions.ask(&asked, 7, &LOG, Time(0));
        assert_eq!((0..9).filter_map(|_| questions.deliver(&asked, Time(0))).count(), 3);
        assert_eq!(questions.ask(&asked, 8, &LOG, Time::from_millis(ABANDONED_MS - 1)), Stage::Behind);
        assert_eq!(questions.ask(&asked, 8, &LOG, Time::from_millis(ABANDONED_MS)), Stage::New);
    }
}
