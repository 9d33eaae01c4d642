//! Refuses to change the plan while the controller runs another version than the command, as between an upgrade and the
//! restart. A controller that cannot parse its plan stops enrolling and renewing.
//!
//! Revocations must not wait for a restart, and every supported release parses them. For the same reasons, the commands
//! that remove a part of the fabric do not call this check.

use glocal_protocol::Request;
use glocal_protocol::status::Status;
use toml::Table;

use super::Control;
use crate::shared::machine::socket;
use crate::shared::terminal::failure::with_hint;

const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Control {
    /// Fails if `text` changes the plan, and the controller runs another version.
    pub(crate) fn check_release(&self, text: &str) -> anyhow::Result<()> {
        // A stopped controller needs no check, because it will start with this binary.
        let Ok(Status { version, .. }) = socket::ask(&self.installation.socket(), &Request::Status(None)) else {
            return Ok(());
        };
        if version == VERSION || has_same_settings(&self.directory.applied_text()?, text) {
            return Ok(());
        }
        let error = anyhow::anyhow!(
            "the controller runs {version}, but this command is {VERSION}, so it cannot change the plan"
        );
        let hint = "nothing was changed; restart the controller with this binary, or run the command with the \
                    controller's binary. 'glocal revoke' and 'glocal fabric remove' work meanwhile";
        Err(with_hint(error, hint))
    }
}

/// Returns true if two plans differ at most in their comments, their layout and their revocations.
fn has_same_settings(old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|text| {
        let mut plan: Table = text.parse().ok()?;
        plan.remove("revocation");
        Some(plan)
    });
    old.is_some() && old == new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_and_revocations_leave_the_settings_as_they_are() {
        let plan = "[[tenant]]\nid = 'a'\n";
        for addition in ["", "# A comment.", "[[revocation]]\ntenant = 'a'\nserial = '07'"] {
            assert!(has_same_settings(plan, &format!("{plan}{addition}")), "{addition}");
        }
        for addition in ["weight = 2", "[[tenant]]\nid = 'b'", "no TOML"] {
            assert!(!has_same_settings(plan, &format!("{plan}{addition}")), "{addition}");
        }
    }
}
