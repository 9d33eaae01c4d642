//! Checks the permissions of each message's sender on behalf of the home.

use std::sync::Arc;

use glocal_core::access::bundle::{Extent, Standing};
use glocal_core::access::identity::{Credential, Principal};
use glocal_core::deny::{Access, Deny};
use glocal_core::mqtt::message::Message;
use glocal_core::name::{RawFilter, RawName};
use glocal_core::time::UnixTime;
use glocal_engine::session::home_port::Port;
use glocal_engine::shared::caller::Caller;
use glocal_stream::keeper::{Author, Permissions};

use crate::environment::Authority;

/// Returns the permissions of the store that owns this port.
pub(crate) fn permissions_of(authority: &Arc<dyn Authority>, port: &Port) -> Arc<dyn Permissions> {
    Arc::new(SenderPermissions { authority: Arc::clone(authority), caller: port.caller(), subject: Arc::default() })
}

/// Permissions of the sender of one message. Each failed check is counted and logged.
pub(crate) struct SenderPermissions {
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) caller: Caller,
    pub(crate) subject: Arc<str>,
}

impl SenderPermissions {
    /// Returns true if a check has succeeded. Otherwise counts and logs the refusal.
    fn passes(&self, access: Access, name: &str, checked: Result<(), Deny>) -> bool {
        let Err(reason) = checked else { return true };
        if let Some(line) = self.caller.refuse(access, name, reason, self.authority.time()) {
            self.authority.log_denial(&line);
        }
        false
    }

    fn revokes(&self, credential: &Credential) -> bool {
        self.standing(credential) != Standing::Valid
    }

    fn standing(&self, credential: &Credential) -> Standing {
        self.authority.standing(credential)
    }

    fn principal(&self, credential: &Credential) -> Principal {
        credential.principal(self.authority.role_of(&credential.leaf.tenant))
    }
}

impl Permissions for SenderPermissions {
    fn is_own(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_own())
    }

    fn is_store(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_store(self.authority.shared()))
    }

    fn comes_from_store(&self) -> bool {
        self.caller.check_store(self.authority.shared()).is_ok()
    }

    fn is_session_store(&self) -> bool {
        self.caller.is_session_store(self.authority.shared())
    }

    fn usage(&self) -> Option<&glocal_core::usage::Tally> {
        Some(self.caller.tenant().usage())
    }

    fn is_home(&self) -> bool {
        self.caller.is_home(self.authority.shared())
    }

    fn site(&self) -> Option<glocal_core::name::SiteName> {
        self.caller.site(self.authority.shared())
    }

    fn store_awaits_import(&self) -> bool {
        self.authority.awaits_import(self.caller.tenant().id())
    }

    fn is_administrator(&self) -> bool {
        self.passes(Access::Write, &self.subject, self.caller.check_administrator())
    }

    fn of_agent(&self, creator: &str) -> Option<Arc<dyn Permissions>> {
        let caller = self.caller.as_agent(self.authority.shared(), creator)?;
        Some(Arc::new(Self { authority: Arc::clone(&self.authority), caller, subject: Arc::clone(&self.subject) }))
    }

    fn may_have_published(&self, message: &Message<'_>, published: UnixTime) -> bool {
        if message.author.is_empty() {
            return true;
        }
        let Some(author) = Credential::decode(message.author, published) else { return false };
        let check_rules = || self.caller.check_author(self.authority.shared(), self.principal(&author), message);
        match self.standing(&author) {
            Standing::Valid | Standing::Replaced => check_rules().is_ok(),
            // The allow rules of a region are removed with it.
            Standing::RegionClosed => matches!(check_rules(), Ok(()) | Err(Deny::NotInAllowList)),
            Standing::Stolen => false,
        }
    }

    fn is_from_thief(&self, message: &Message<'_>, published: UnixTime) -> bool {
        let is_stolen = |author| self.standing(&author) == Standing::Stolen;
        !message.author.is_empty() && Credential::decode(message.author, published).is_none_or(is_stolen)
    }

    fn may_receive(&self, credential: &[u8], name: &str) -> bool {
        let reader = Credential::decode(credential, UnixTime(0));
        reader.is_some_and(|reader| self.caller.may_deliver(&self.principal(&reader), name))
    }

    fn is_revoked(&self, credential: &[u8]) -> bool {
        Credential::decode(credential, UnixTime(i64::MAX)).is_none_or(|credential| self.revokes(&credential))
    }

    fn is_replaced(&self, credential: &[u8]) -> bool {
        let credential = Credential::decode(credential, UnixTime(i64::MAX));
        credential.is_some_and(|credential| self.standing(&credential) == Standing::Replaced)
    }

    fn has_revocation(&self, credential: &[u8], used_at: UnixTime) -> bool {
        Credential::decode(credential, used_at).is_none_or(|credential| self.revokes(&credential))
    }

    fn credential(&self) -> &[u8] {
        self.caller.credential()
    }

    fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        self.caller.subjects_of_home()
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        self.passes(Access::Read, filter.as_str(), self.caller.check_read(filter))
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        self.passes(Access::Write, name.as_str(), self.caller.check_write(self.authority.shared(), name))
    }

    fn may_deliver_to(&self, name: RawName<'_>) -> bool {
        self.passes(Access::Write, name.as_str(), self.caller.check_deliver_subject(self.authority.shared(), name))
    }

    fn author(&self) -> Author<'_> {
        let name = self.caller.name();
        if self.caller.check_own().is_ok() { Author::Agent(name) } else { Author::Guest(name) }
    }

    fn sender(&self) -> Option<String> {
        self.caller.full_name()
    }

    fn readable(&self, filter: &RawFilter) -> Extent {
        let observes = self.caller.observes(self.authority.shared(), filter, |id| self.authority.role_of(id));
        if observes { Extent::All } else { self.caller.extent(Access::Read, filter) }
    }

    fn keeps_to_own(&self) -> bool {
        self.caller.is_restricted_to_own()
    }

    fn writes_all(&self, filter: &RawFilter) -> bool {
        self.caller.extent(Access::Write, filter) == Extent::All
    }
}
