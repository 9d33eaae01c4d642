//! Checks that the creator of a stream may capture its subjects.
//!
//! A stream captures all messages of its subjects, so its creator must be allowed to read them. A stream at a site also
//! diverts these messages from the home. If the home has a stream for them, the creator needs the permission to update
//! that stream.
//!
//! Only the home knows the names of its streams, so the site sends it a *claim*: a request to approve the subjects.
//! Without a response, the site refuses all subjects that overlap the last known subjects of the home, unless the
//! creator may update every stream.

use glocal_core::home::{subject_overlaps, subjects_collide};
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::mqtt::{REPLY_PREFIX, RETAINED_PREFIX};
use glocal_core::name::{RawFilter, SiteName};
use glocal_core::time::Time;

use super::{may_request, name_of};
use crate::config::{StreamConfig, Transform};
use crate::keeper::requests::advisory::reason_text;
use crate::keeper::{Answer, Keeper, Operation, Permissions, Progress, StepError, Target, done};
use crate::protocol::{Request, RequestPurpose, parse_refusal};

/// Maximum time that a site waits for the home to approve the subjects of a stream, in milliseconds. It is shorter than
/// the clients' timeout of 5 s.
const CLAIM_WAIT_MS_MAX: u64 = 3_000;

/// Response with which the home approves a claim.
const GRANTED: &str = r#"{"success":true}"#;
/// Prefix of the reply key of a claim. No source or mirror has the number 0, so the keys cannot collide.
const KEY_PREFIX: &str = "0-0-";
/// Cost of one permission check, in visited items.
const CHECK_VISITS: usize = 8;

/// State of a site's claim to the home for the subjects in a request.
#[derive(Debug, Default)]
pub(in crate::keeper) enum Claim {
    #[default]
    Unasked,
    Asked {
        number: u64,
        until: Time,
    },
    /// The home is unreachable, or its response is no decision.
    Unanswered,
    Decided(Result<(), ApiError>),
}

/// Progress of the home's check of a site's claim.
#[derive(Debug, Default)]
pub(in crate::keeper) struct ClaimCheck {
    /// Number of subjects that have passed.
    passed: usize,
}

impl Keeper {
    /// Checks that an agent may add these subjects to the stream `name`.
    pub(in crate::keeper) fn check_claim(
        &mut self,
        name: &str,
        subjects: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        self.cache.visit(CHECK_VISITS * subjects.len());
        for subject in subjects {
            check_unreserved(subject)?;
            if !permissions.may_read(subject) {
                let reason = format!("permission denied: a stream needs the right to read its subject '{subject}'");
                return Err(ApiError::new(ErrorKind::NotPermitted, reason).into());
            }
        }
        if self.site().is_none() || subjects.is_empty() || may_request(permissions, "UPDATE", "*") {
            return Ok(Progress::Done(()));
        }

        let now = self.now;
        let is_home_reachable = !self.sources.unreachable.contains(SiteName::HOME);
        match &self.job().claim {
            Claim::Decided(verdict) => Ok(Progress::Done(verdict.clone()?)),
            Claim::Unasked if is_home_reachable => self.send_claim(name, subjects, permissions),
            &Claim::Asked { until, .. } if until > now && is_home_reachable => self.pause_until(until),
            Claim::Unasked | Claim::Asked { .. } | Claim::Unanswered => self.decide_without_home(subjects),
        }
    }

    fn send_claim(
        &mut self,
        name: &str,
        subjects: &[RawFilter],
        permissions: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let number = self.copies().next_request_number();
        let request = Request {
            purpose: RequestPurpose::Claim,
            store: self.store_name().to_owned(),
            stream: name.to_owned(),
            number,
            creator: name_of(permissions).to_owned(),
            filters: subjects.iter().map(ToString::to_string).collect(),
            ..Request::default()
        };
        let until = self.now.plus_millis(CLAIM_WAIT_MS_MAX);
        let paused = self.pause_until(until)?;
        self.job().claim = Claim::Asked { number, until };
        let question = Answer::new(Target::Store { site: None, stream: name.to_owned() }, request.encode());
        self.output.answers.push(Answer { reply: format!("{KEY_PREFIX}{number}"), ..question });
        Ok(paused)
    }

    /// Decides a claim without the home, from the last known subjects of the home.
    fn decide_without_home(&mut self, subjects: &[RawFilter]) -> Result<Progress, StepError> {
        let known = self.subjects_of_home();
        let known: Vec<_> = known.iter().collect();
        let job = self.job.get_or_insert_default();
        job.claim = Claim::Unanswered;
        if done!(job.comparison.overlap(subjects, &known, &mut self.cache)) {
            let reason = "permission denied: the subjects overlap a stream of the home, and only the home can tell if the \
                          client may update that stream; try again when the home answers, or as a client that may update all streams";
            return Err(ApiError::new(ErrorKind::NotPermitted, reason).into());
        }
        job.claim = Claim::Decided(Ok(()));
        job.comparison.compared = 0;
        Ok(Progress::Done(()))
    }

    /// Handles the response of the store `from` to the request with this key. Returns false if the key is not that of a
    /// claim.
    pub(in crate::keeper) fn on_claim_response(&mut self, from: Option<&SiteName>, key: &str, payload: &[u8]) -> bool {
        let Some(answered) = key.strip_prefix(KEY_PREFIX).and_then(|number| number.parse::<u64>().ok()) else {
            return false;
        };
        if from.is_some() {
            // Only the home may decide a claim.
            return true;
        }
        let is_answered = |claim: &Claim| matches!(claim, Claim::Asked { number, .. } if *number == answered);
        let Some(job) = self.aside.all_jobs_mut().find(|job| is_answered(&job.claim)) else {
            return true;
        };
        job.claim = match parse_refusal(payload) {
            Some(error) if error.is(ErrorKind::NotPermitted) => {
                Claim::Decided(Err(ApiError { description: reason_text(error.description.as_bytes()), ..error }))
            }
            _ if payload == GRANTED.as_bytes() => Claim::Decided(Ok(())),
            _ => Claim::Unanswered,
        };
        self.resume_paused();
        true
    }

    /// At the home: decides the claim of a site, with one subject in each step.
    pub(in crate::keeper) fn judge_claim(
        &mut self,
        claim: &Request,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let agent = operation.permissions.of_agent(&claim.creator).ok_or_else(ApiError::not_permitted)?;
        let index = self.job().state::<ClaimCheck>().passed;
        let Some(text) = claim.filters.get(index) else {
            self.answer(operation, GRANTED.into());
            return Ok(Progress::Done(()));
        };
        let subject = RawFilter::parse(text.as_bytes()).map_err(|_| ApiError::bad_request())?;
        self.cache.visit(self.catalog.filters.len());
        for stored in self.catalog.filters.iter().filter(|stored| subjects_collide(&stored.filter, &subject)) {
            self.cache.visit(CHECK_VISITS);
            if !may_request(&*agent, "UPDATE", &self.catalog.stream(stored.stream)?.row.config.name) {
                let reason = format!(
                    "permission denied: at a site, a subject of a stream of the home needs the right to update that stream: '{subject}'"
                );
                return Err(ApiError::new(ErrorKind::NotPermitted, reason).into());
            }
        }
        self.job().state::<ClaimCheck>().passed += 1;
        Ok(Progress::More)
    }
}

/// Checks a mirror that would serve the direct gets for its origin. A filtered mirror would hide the remaining
/// messages, so it requires the permission to update the origin.
pub(in crate::keeper) fn check_direct_mirror(
    config: &StreamConfig,
    permissions: &dyn Permissions,
) -> Result<(), ApiError> {
    if !config.mirror_direct {
        return Ok(());
    }
    let Some(origin) = &config.mirror else { return Ok(()) };
    let all = origin.bucket_subjects();
    let is_whole =
        |rule: &Transform| rule.from.as_str() == ">" || all.as_ref().is_some_and(|all| rule.from.covers(all));
    if origin.transforms()?.iter().any(is_whole) || may_request(permissions, "UPDATE", &origin.name) {
        return Ok(());
    }
    let reason =
        format!("permission denied: 'mirror_direct' with a filter needs the right to update '{}'", origin.name);
    Err(ApiError::new(ErrorKind::NotPermitted, reason))
}

/// Refuses a subject that would capture the messages that brokers exchange for MQTT clients.
fn check_unreserved(subject: &RawFilter) -> Result<(), ApiError> {
    let is_taken = |prefix: &&str| {
        RawFilter::parse(format!("{prefix}>").as_bytes()).is_ok_and(|reserved| subject_overlaps(subject, &reserved))
    };
    match [RETAINED_PREFIX, REPLY_PREFIX].into_iter().find(is_taken) {
        Some(prefix) => Err(ApiError::stream_config(format!(
            "the subject '{subject}' cannot be stored: the broker uses the names below '{prefix}' for MQTT"
        ))),
        None => Ok(()),
    }
}
