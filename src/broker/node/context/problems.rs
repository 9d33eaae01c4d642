//! Keeps the state that a broker needs between two checks for problems: when its counters last grew, and the latest
//! survey of its store.

pub(crate) mod absences;
pub(crate) mod incidents;

use std::sync::Arc;

use glocal_core::time::Time;
use glocal_stream::home::Survey;
use parking_lot::Mutex;

use self::absences::Absences;
use self::incidents::Incidents;
use super::home::recent::RecentCounts;

/// Results of the earlier checks for problems.
#[derive(Debug, Default)]
pub(crate) struct ProblemHistory {
    /// `None` until the saved absences are read.
    pub(crate) absences: Mutex<Option<Absences>>,
    pub(crate) incidents: Mutex<Incidents>,
    /// Missed messages of each source or mirror.
    pub(crate) missed: RecentCounts,
    /// Losses of each queue of MQTT messages for another store.
    pub(crate) peer_losses: RecentCounts,
    /// The latest survey, and the time at which it was requested.
    survey: Mutex<(Time, Arc<Survey>)>,
}

impl ProblemHistory {
    /// Keeps a survey that was requested at `began`, unless a later survey has already arrived.
    pub(crate) fn note_survey(&self, survey: Survey, began: Time) {
        let mut latest = self.survey.lock();
        if began >= latest.0 {
            *latest = (began, Arc::new(survey));
        }
    }

    /// Returns the latest survey with its time. Until the first one arrives, it is empty and dated at the broker's
    /// start.
    pub(crate) fn survey(&self) -> (Time, Arc<Survey>) {
        self.survey.lock().clone()
    }
}
