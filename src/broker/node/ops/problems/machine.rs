//! Finds problems of the broker's machine: its clock, its backups, and store files that have disappeared.

use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem};

use super::facts::Facts;

const DAY_S: u64 = 86_400;
/// Age above which a backup is old, in days. A daily backup may fail once. The alert `GlocalBackupOld` has the same
/// limit.
const BACKUP_AGE_DAYS_MAX: u64 = 2;

pub(super) fn find(facts: &Facts) -> impl Iterator<Item = Problem> {
    [lost_files(facts), clock(facts), restored_clock(facts), old_backup(facts)].into_iter().flatten()
}

fn lost_files(facts: &Facts) -> Option<Problem> {
    let files = &facts.store.lost_files;
    if files.is_empty() {
        return None;
    }
    let title = format!("Files of the running store were deleted or replaced: {}", files.join(", "));
    let cause = "A restart loses their messages, so keep the broker running. If the files were moved, move them back. \
                 Otherwise save what is still readable with 'glocal backup' or 'glocal export'.";
    Some(Problem::new(Level::Critical, Reason::StoreFilesLost, title, cause, facts.glocal_command("stream check")))
}

fn clock(facts: &Facts) -> Option<Problem> {
    let text = facts.clock_skew?.to_string();
    let step = Step::at("timedatectl", "here and at the controller");
    Some(Problem::new(Level::Warning, Reason::ClockSkew, "The clocks differ", &text, step).text(text))
}

fn restored_clock(facts: &Facts) -> Option<Problem> {
    let clock = facts.restored_clock?;
    let title = format!("The clock is not synchronised since it was restored to {} at boot", clock.restored);
    let cause = "It is behind by the time that the machine was off, so messages get early timestamps and expire late. \
                 Set the clock, or let it reach a time server.";
    let step = Step::shell("timedatectl".to_owned());
    let problem = Problem::new(Level::Warning, Reason::ClockUnsynchronised, title, cause, step);
    Some(problem.since(Some(clock.elapsed_s)))
}

fn old_backup(facts: &Facts) -> Option<Problem> {
    let age_s = facts.backup.as_ref()?.age_s.filter(|age_s| *age_s > BACKUP_AGE_DAYS_MAX * DAY_S)?;
    let state = format!("The last backup is more than {BACKUP_AGE_DAYS_MAX} days old");
    let cause = "Run 'glocal backup', and find out why its timer has failed.";
    let problem = Problem::new(Level::Warning, Reason::BackupOld, state, cause, facts.glocal_command("status"));
    Some(problem.title(format!("The last backup is {} old", counted(age_s / DAY_S, "day"))))
}
