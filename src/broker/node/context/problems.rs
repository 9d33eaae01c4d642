//! Keeps what a broker must remember between two looks at its problems: when its counters grew, and the last
//! answer of its store.

pub(crate) mod absences;
pub(crate) mod incidents;

use std::sync::Arc;

use glocal_core::time::Time;
use glocal_stream::home::Survey;
use parking_lot::Mutex;

use self::absences::Absences;
use self::incidents::Incidents;
use super::home::recent::RecentCounts;

/// Memory of the earlier looks.
#[derive(Debug, Default)]
pub(crate) struct ProblemHistory {
    /// `None` until the saved absences are read.
    pub(crate) absences: Mutex<Option<Absences>>,
    pub(crate) incidents: Mutex<Incidents>,
    /// Missed messages of each copy.
    pub(crate) missed: RecentCounts,
    /// Losses of each queue of MQTT messages for another store.
    pub(crate) peer_losses: RecentCounts,
    /// The latest survey, and the time at which it was asked for.
    survey: Mutex<(Time, Arc<Survey>)>,
}

impl ProblemHistory {
    /// Keeps a survey that was asked for at `began`, unless a later one has overtaken it.
    pub(crate) fn note_survey(&self, survey: Survey, began: Time) {
        let mut latest = self.survey.lock();
        if began >= latest.0 {
            *latest = (began, Arc::new(survey));
        }
    }

    /// Returns the latest survey with its time. Before the first one, it is an empty one from the broker's start.
    pub(crate) fn survey(&self) -> (Time, Arc<Survey>) {
        self.survey.lock().clone()
    }
}
