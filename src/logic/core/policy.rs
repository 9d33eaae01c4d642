//! Authorizes operations such as publish and subscribe. This module is the only source of *permits*, the values that
//! prove an operation to be allowed.
//!
//! [`Policy::authorize`] decides every operation from the principal, the name and the bundle. The first matching rule
//! wins; without one, the operation is refused. Routing takes only a [`Permit`], which cannot be cloned or made
//! elsewhere. So code that skips the check does not compile.
//!
//! A permit is thus a *capability*, and the policy is *default deny*. The trait [`Operation`] is sealed, so no other
//! module can add an operation with a decision of its own. A [`Policy`] is replaced as a whole, and each permit records
//! the epoch of the policy that made it. A session may cache a decision for as long as that epoch is current.
//!
//! A refusal must not leak facts about other tenants. An ordinary client without a grant gets the same refusal whether
//! or not the other tenant exists.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use hashbrown::HashMap;

use crate::access::bundle::{Filled, Region, Section, subject_for_rules};
use crate::access::identity::{Principal, Role};
use crate::access::naming::{Naming, Translated};
use crate::access::sink::Sink;
use crate::call::is_reply_subject;
use crate::deny::{Access, Deny, Escaped};
use crate::guard::{Guard, off};
use crate::home::{is_broker_only, is_for_home};
use crate::inquiry::is_inquiry;
use crate::limits::SINK_BYTES_PER_WORK;
use crate::mesh::edge::Edge;
use crate::mqtt::{RETAINED_PREFIX, filter_for_rules, is_session_name};
use crate::name::{
    Class, ClassSet, Destination, Filter, Label, NameForm, REPLY_TOKEN, RawFilter, RawName, TenantId, TenantPattern,
    flat_inbox, qualified_rest,
};
use crate::outcome::Outcome;
use crate::site::{Addressed, home_form, is_replication_subject};
use crate::tenant::{Tenant, Tenants};
use crate::time::Time;

mod confined;

/// Rule that allowed an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A broker sent it for a tenant that its edge may carry.
    Node,
    /// A part of this node acts for the tenant that it names.
    Internal,
    /// The caller is a superuser. This is logged.
    Superuser,
    /// The name belongs to the caller's own tenant.
    Own,
    /// A grant of the receiving tenant, or a sink of this broker, allows it. This is logged with its name.
    Grant(Box<str>),
    /// All tenants share the name.
    Shared,
}

impl Rule {
    /// Returns true if readers under this rule only observe: they are no responders and join no queue group.
    pub const fn is_observer(&self) -> bool {
        matches!(self, Self::Superuser | Self::Grant(_))
    }
}

/// Writes the text for ALLOW log lines, which is Cresco's.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Internal => f.write_str("internal"),
            Self::Superuser => f.write_str("superuser"),
            Self::Own => f.write_str("tenant-namespace"),
            Self::Grant(name) => write!(f, "cross-tenant-sink {name}"),
            Self::Shared => f.write_str("fabric-shared"),
        }
    }
}

/// Tables that a permit covers.
#[derive(Debug)]
pub enum Scope {
    /// The table of one tenant.
    One(Arc<Tenant>),
    /// The tables of all tenants, for a superuser's filter `T.*.…`.
    All,
}

/// Publishes to a destination.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a>(pub Destination<'a>);

/// Subscribes to a filter, in any way: plain, queue group, replay, pull or listing.
#[derive(Clone, Debug)]
pub struct Read(pub Filter);

/// Carries a frame in a lane that was opened for `tenant` on `edge`.
#[derive(Clone, Copy, Debug)]
pub struct Relay<'a> {
    /// Tenant of the lane.
    pub tenant: &'a Arc<Tenant>,
    /// Edge over which the frame arrived.
    pub edge: &'a Edge,
    /// Class of the lane.
    pub class: Class,
    /// Name in the frame.
    pub raw: RawName<'a>,
}

/// Queries the node's state over the operators' socket.
#[derive(Clone, Copy, Debug)]
pub struct Administer<'a> {
    /// Tenant in question; `None` for the whole node.
    pub tenant: Option<&'a str>,
}

/// An operation that policy can permit.
pub trait Operation: sealed::Sealed {
    /// Kind of access in log lines.
    const ACCESS: Access;
    /// False if the operation neither sends nor receives messages.
    const IS_TRAFFIC: bool = true;

    /// Decides the operation. Only [`Policy::authorize`] calls this.
    ///
    /// # Errors
    /// The reason for refusing.
    #[doc(hidden)]
    fn decide(&self, policy: &Policy, principal: &Principal) -> Result<(Scope, Rule), Deny>;

    /// Returns true if the operation of another tenant's client has its full effect at a broker of a confined region.
    #[doc(hidden)]
    fn works_in(&self, _region: Region<'_>, _principal: &Principal) -> bool {
        true
    }
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::Write<'_> {}
    impl Sealed for super::Read {}
    impl Sealed for super::Relay<'_> {}
    impl Sealed for super::Administer<'_> {}
}

/// Proof that policy allowed one operation. Only [`Policy::authorize`] makes it, and it cannot be cloned.
#[derive(Debug)]
pub struct Permit<O> {
    scope: Scope,
    rule: Rule,
    object: O,
    principal: Arc<Principal>,
    epoch: u64,
}

impl<O> Permit<O> {
    /// Returns the tables that the permit covers.
    pub const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the rule that allowed the operation.
    pub const fn rule(&self) -> &Rule {
        &self.rule
    }

    /// Returns the permitted operation.
    pub const fn object(&self) -> &O {
        &self.object
    }

    /// Returns the principal that may do it.
    pub const fn principal(&self) -> &Arc<Principal> {
        &self.principal
    }

    /// Returns the epoch of the policy that made the permit.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the tenant that the permit covers; `None` if it covers all.
    pub const fn tenant(&self) -> Option<&Arc<Tenant>> {
        match &self.scope {
            Scope::One(tenant) => Some(tenant),
            Scope::All => None,
        }
    }
}

/// Policy in force: the tenants of the bundle in one epoch. It is immutable and replaced as a whole.
#[derive(Debug)]
pub struct Policy {
    epoch: u64,
    tenants: Arc<Tenants>,
    /// Reverse index of the grants: for each tenant, the tenants that have granted it something.
    grantors: HashMap<TenantId, BTreeSet<TenantId>>,
    naming: Naming,
    sinks: Vec<Sink>,
    /// Region of this broker.
    region: Option<Label>,
}

impl Policy {
    /// Returns a policy for these tenants.
    #[must_use]
    pub fn new(epoch: u64, tenants: Arc<Tenants>) -> Self {
        let mut grantors: HashMap<TenantId, BTreeSet<TenantId>> = HashMap::new();
        for tenant in tenants.iter() {
            for grant in &tenant.section().grants {
                grantors.entry(grant.tenant.clone()).or_default().insert(tenant.id().clone());
            }
        }
        Self { epoch, tenants, grantors, naming: Naming::default(), sinks: Vec::new(), region: None }
    }

    /// Sets the names that clients may write.
    #[must_use]
    pub fn with_naming(self, naming: Naming) -> Self {
        Self { naming, ..self }
    }

    /// Sets the permissions on names of other tenants that this broker adds to the grants of the bundle.
    #[must_use]
    pub fn with_sinks(self, sinks: Vec<Sink>) -> Self {
        Self { sinks, ..self }
    }

    /// Sets the region of this broker, which tenants may have confined.
    #[must_use]
    pub fn in_region(self, region: Label) -> Self {
        Self { region: Some(region), ..self }
    }

    /// Returns the epoch. Cached decisions are valid for one epoch only.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the tenants of the policy.
    pub const fn tenants(&self) -> &Arc<Tenants> {
        &self.tenants
    }

    /// Translates a name as a client wrote it. `class` is that of a message to publish, and `None` for a filter.
    ///
    /// # Errors
    /// The reason for refusing the name. It does not depend on other tenants.
    pub fn translate<'t>(
        &self,
        principal: &Arc<Principal>,
        class: Option<Class>,
        text: &'t [u8],
    ) -> Result<Translated<'t>, Deny> {
        let token = class.map_or("*", Class::as_str);
        let translated = self.naming.translate(text, token)?;
        match self.qualify_foreign_name(principal, class, text) {
            Some(name) if translated.form != Some(NameForm::Raw) && self.permits(principal, class, &name) => {
                self.naming.mapped(name, NameForm::Flat)
            }
            _ => Ok(translated),
        }
    }

    /// Returns the qualified form of a flat name `<tenant>` or `<tenant>.…`, if the caller could have a permission on
    /// names of this other tenant. The result does not depend on whether the tenant exists.
    fn qualify_foreign_name(&self, principal: &Principal, class: Option<Class>, text: &[u8]) -> Option<String> {
        let name = std::str::from_utf8(text).ok()?;
        if !self.naming.recognises_flat_names() {
            return None;
        }

        let tenant = name.split('.').next()?;
        let own = principal.tenant();
        let may_cross = principal.role() == Role::Superuser
            || self.grantors.get(own).is_some_and(|grantors| grantors.contains(tenant))
            || self.sinks.iter().any(|sink| sink.allows(own.as_str(), class.is_some()));
        let is_other = tenant != own.as_str() && TenantId::check(tenant).is_ok();
        if !may_cross || !is_other {
            return None;
        }
        Some(format!("T.{tenant}.{}.{name}", class.map_or("*", Class::as_str)))
    }

    /// Returns true if a client's tenant may publish to another tenant's name or, without a class, subscribe to a filter.
    fn permits(&self, principal: &Arc<Principal>, class: Option<Class>, name: &str) -> bool {
        let own = principal.tenant();
        let text = name.as_bytes();
        let decision = match class {
            Some(class) => Destination::qualify(own, class, text).map(|name| Write(name).decide(self, principal)),
            None => Filter::qualify(own, text).map(|filter| Read(filter).decide(self, principal)),
        };
        // The client's own rules must refuse a granted name, and not turn it into a name of its own tenant.
        matches!(decision, Ok(Ok(_) | Err(Deny::DenyList | Deny::NotInAllowList)))
    }

    /// Returns the work of comparing a name of this length with all sinks, which is part of each decision.
    #[must_use]
    pub fn sink_work(&self, bytes: usize) -> u32 {
        u32::try_from(self.sinks.len() * bytes / SINK_BYTES_PER_WORK).unwrap_or(u32::MAX)
    }

    /// Decides one operation of one principal.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn authorize<O: Operation>(&self, principal: &Arc<Principal>, object: O) -> Result<Permit<O>, Deny> {
        let permit = self.authorize_in_mesh(principal, object)?;
        if matches!(permit.rule, Rule::Grant(_)) || (O::IS_TRAFFIC && principal.role() == Role::Superuser) {
            self.check_confinement(&permit)?;
        }
        Ok(permit)
    }

    /// Works as [`Self::authorize`] for a message that is already in the mesh. Its sender may be at any broker, so the
    /// confinement of this one does not count.
    ///
    /// # Errors
    /// The reason for refusing.
    #[inline]
    pub fn authorize_in_mesh<O: Operation>(&self, principal: &Arc<Principal>, object: O) -> Result<Permit<O>, Deny> {
        let (scope, rule) = object.decide(self, principal)?;
        Ok(Permit { scope, rule, object, principal: Arc::clone(principal), epoch: self.epoch })
    }

    /// Checks the reply subject of a message that `rule` allows into `tenant`. It must be a raw name. A responder will
    /// publish there, so the sender itself must have permission to do so. Its own reply inboxes need no allow rule.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_reply(
        &self,
        principal: &Principal,
        tenant: &Tenant,
        rule: &Rule,
        class: Class,
        reply: &[u8],
    ) -> Result<(), Deny> {
        if qualified_rest(reply).is_some() {
            return Err(Deny::CrossTenant);
        }
        let translated = self.naming.translate(reply, class.as_str())?;
        if qualified_rest(&translated.text).is_some() {
            // All tenants share the name.
            return Ok(());
        }
        let reply = RawName::parse(&translated.text)?;
        if is_replication_subject(reply.as_str()) && *rule != Rule::Internal {
            return Err(Deny::HomeOnly);
        }

        let section = tenant.section();
        match rule {
            // As for the name itself, the rules of a tenant and of flat names hold for role `Tenant` only.
            Rule::Own if principal.role() != Role::Tenant => Ok(()),
            // A responder passes another tenant's request on. No agent owns this name.
            Rule::Own if is_reply_subject(reply.as_str()) => Ok(()),
            Rule::Own if reply.tokens().next() == Some(REPLY_TOKEN) => {
                section.check_reply_owner(principal, reply.tokens())
            }
            Rule::Own => {
                let at_home = home_form(reply.as_str());
                let name = subject_for_rules(RawName::parse(at_home.as_bytes())?)?;
                self.naming.check_flat(principal, Access::Write, name.as_str())?;
                section.check_rules(principal, true, |filter| filter.matches(name))?;
                check_site_form(&section, principal, reply)
            }
            // No grant covers these names, however wide its filter is. The response would be a request to the
            // responder's home.
            Rule::Grant(_) if is_ungrantable(reply) => Err(Deny::CrossTenant),
            Rule::Grant(_) => {
                let (id, names) = (tenant.id().as_str(), Names::Write(class, reply));
                self.find_grant(principal, id, names).ok_or(Deny::CrossTenant)?;
                self.check_grantee(principal, id, names)
            }
            // A responder of another tenant would publish to a name of its own tenant.
            Rule::Shared => Err(Deny::CrossTenant),
            Rule::Node | Rule::Internal | Rule::Superuser => Ok(()),
        }
    }

    fn tenant(&self, id: &str) -> Result<Arc<Tenant>, Deny> {
        self.tenants.by_id(id).cloned().ok_or(Deny::UnknownTenant)
    }

    /// Decides about names of the tenant `id`. `is_qualified` is true if the client wrote the tenant, too.
    fn decide(
        &self,
        principal: &Principal,
        id: &str,
        is_qualified: bool,
        names: Names<'_>,
    ) -> Result<(Scope, Rule), Deny> {
        let own = principal.tenant().as_str() == id;
        let tenant = self.tenants.by_id(id).ok_or(Deny::UnknownTenant);
        let rule = match principal.role() {
            Role::Node => return Err(Deny::Role),
            Role::Superuser | Role::Tenant | Role::Unchecked
                if id == TenantId::SHARED && self.naming.shares(names.raw()) =>
            {
                Rule::Shared
            }
            Role::Internal if own => Rule::Internal,
            Role::Internal => return Err(Deny::CrossTenant),
            // In its own tenant a superuser is an ordinary agent, and may answer requests.
            Role::Superuser | Role::Unchecked if own => Rule::Own,
            Role::Superuser => Rule::Superuser,
            // The tenant's rules do not apply to the subject on which a client's MQTT sessions find each other.
            Role::Tenant if own && names.is_session_subject() => {
                if let Names::Read(_, filter) = names {
                    tenant?.section().check_owners(principal, filter)?;
                }
                Rule::Own
            }
            Role::Tenant if own => {
                self.check_own_tenant(&tenant?.section(), principal, is_qualified, names)?;
                Rule::Own
            }
            // The refusal does not reveal whether a foreign tenant exists.
            Role::Tenant | Role::Unchecked => {
                let rule = match self.find_grant(principal, id, names) {
                    Some(name) => Rule::Grant(name),
                    None if off(Guard::CrossTenant) => Rule::Own,
                    None => return Err(Deny::CrossTenant),
                };
                if tenant.is_err() {
                    return Err(Deny::CrossTenant);
                }
                if rule != Rule::Own {
                    self.check_grantee(principal, id, names)?;
                }
                rule
            }
        };

        // The seal is checked last, so that only callers with a permission learn that the tenant is sealed.
        let tenant = tenant?;
        if names.is_write() {
            tenant.seal().check_write()?;
        } else {
            tenant.seal().check_read()?;
        }
        Ok((Scope::One(Arc::clone(tenant)), rule))
    }

    /// Checks an ordinary client's use of its own tenant's names: the rules of flat names, the owners of inboxes, and
    /// the tenant's allow and deny rules.
    #[inline]
    fn check_own_tenant(
        &self,
        section: &Section,
        principal: &Principal,
        is_qualified: bool,
        names: Names<'_>,
    ) -> Result<(), Deny> {
        if !is_qualified {
            self.naming.check_flat(principal, names.access(), names.raw())?;
        }
        if let Names::Read(_, filter) = names {
            section.check_owners(principal, filter)?;
        }
        match section.check_rules(principal, names.is_write(), |filter| names.is_covered_by(filter)) {
            // An agent needs no allow rule to ask why its allow rules refuse a name.
            Err(Deny::NotInAllowList) if is_inquiry(names.raw()) => {}
            Err(Deny::NotInAllowList) if names.is_generated_inbox(section, principal) => {}
            checked => checked?,
        }
        match names {
            Names::Write(..) => Ok(()),
            Names::Read(_, filter) => section.check_span(principal, filter),
        }
    }

    /// Checks that the rules of a client's own tenant let it use these names, which the tenant `id` has granted.
    fn check_grantee(&self, principal: &Principal, id: &str, names: Names<'_>) -> Result<(), Deny> {
        // A broker that does not serve the caller's tenant relies on the check at the caller's broker.
        let Some(own) = self.tenants.by_id(principal.tenant().as_str()) else { return Ok(()) };
        if principal.role() != Role::Tenant {
            return Ok(());
        }
        match names {
            Names::Write(_, name) => own.section().check_granted_write(principal, id, name),
            Names::Read(_, filter) => own.section().check_granted_read(principal, id, filter),
        }
    }

    /// Returns the name of a grant in the bundle, or of a sink of this broker, that gives a principal these names of
    /// the tenant `id`. Without a permission, the running time does not depend on whether the tenant exists.
    fn find_grant(&self, principal: &Principal, id: &str, names: Names<'_>) -> Option<Box<str>> {
        let caller = principal.tenant();
        let write = names.is_write();

        // The caller's own index is consulted first, so that a tenant without a grant for it is never looked up.
        if self.grantors.get(caller).is_some_and(|grantors| grantors.contains(id))
            && let Some(grantor) = self.tenants.by_id(id)
        {
            let section = grantor.section();
            let spans_inboxes = matches!(names, Names::Read(_, filter) if section.spans_inboxes(principal, filter));
            let fits = |filter: Filled<'_>| names.is_covered_by(filter) && (!spans_inboxes || filter.opens_inboxes());
            if let Some(grant) = section.grant(caller, write, |filter| fits(filter.into())) {
                return Some(Box::from(grant.name.as_str()));
            }
        }

        let mut sinks = self.sinks.iter().filter(|sink| sink.allows(caller.as_str(), write)).peekable();
        // Return before the texts are allocated if no sink applies to the caller.
        sinks.peek()?;
        let texts = names.sink_texts(id, self.naming.recognises_flat_names());
        let fits = |sink: &&Sink, text: &String| if write { sink.matches(text) } else { sink.covers(text) };
        sinks.find(|sink| texts.iter().any(|text| fits(sink, text))).map(|sink| sink.to_string().into())
    }
}

/// Names of one tenant that an operation concerns.
#[derive(Clone, Copy)]
enum Names<'n> {
    /// One name, to publish to.
    Write(Class, RawName<'n>),
    /// All names that a filter matches, to read.
    Read(ClassSet, &'n RawFilter),
}

impl<'n> Names<'n> {
    const fn access(self) -> Access {
        match self {
            Self::Write(..) => Access::Write,
            Self::Read(..) => Access::Read,
        }
    }

    const fn is_write(self) -> bool {
        matches!(self, Self::Write(..))
    }

    /// Returns true if an MQTT session subscribes to its own name.
    fn is_session_subject(self) -> bool {
        matches!(self, Self::Read(_, filter) if is_session_name(filter.as_str()))
    }

    /// Returns true if a client subscribes to an inbox that its library has generated, and may get its responses there.
    fn is_generated_inbox(self, section: &Section, principal: &Principal) -> bool {
        matches!(self, Self::Read(_, filter) if section.may_await_responses(principal, filter))
    }

    fn raw(self) -> &'n str {
        match self {
            Self::Write(_, name) => name.as_str(),
            Self::Read(_, filter) => filter.as_str(),
        }
    }

    /// Returns true if the filter of a rule or grant covers all these names.
    fn is_covered_by(self, filter: Filled<'_>) -> bool {
        match self {
            Self::Write(_, name) => filter.matches(name),
            Self::Read(_, names) => filter.covers(names),
        }
    }

    /// Returns the names as a sink may write them: with a class, without one, and flat. A text that would have another
    /// meaning is left out: `T.beta.live.x` is a name in class `live`, and a flat name belongs to the tenant in its
    /// first token.
    fn sink_texts(self, tenant: &str, is_flat: bool) -> Vec<String> {
        let raw = self.raw();
        let class = match self {
            Self::Write(class, _) => class.as_str(),
            Self::Read(classes, _) => {
                Class::ALL.into_iter().find(|c| classes == ClassSet::one(*c)).map_or("*", Class::as_str)
            }
        };
        let inbox = flat_inbox(raw);
        let flat = inbox.as_deref().unwrap_or(raw);
        let first = flat.split('.').next().unwrap_or(flat);
        let mut texts = vec![format!("T.{tenant}.{class}.{raw}")];
        if Class::from_name(first).is_none() {
            texts.push(format!("T.{tenant}.{flat}"));
        }
        if is_flat && first == tenant {
            texts.push(flat.to_owned());
        }
        texts
    }
}

impl Operation for Write<'_> {
    const ACCESS: Access = Access::Write;

    fn decide(&self, policy: &Policy, principal: &Principal) -> Result<(Scope, Rule), Deny> {
        let destination = &self.0;
        let class = destination.class();
        let raw = destination.raw();
        check_reserved_write(destination, principal)?;

        // Rules are matched against the home's form of a name, whichever store the name addresses.
        let at_home = Addressed::parse(raw.as_str()).map(|addressed| addressed.home_form());
        let name = match &at_home {
            Some(name) => RawName::parse(name.as_bytes())?,
            None => raw,
        };
        // An inquiry needs no allow rule, so it must not be addressed to a store: its subject already names its broker.
        if at_home.is_some() && is_inquiry(name.as_str()) {
            return Err(Deny::HomeOnly);
        }

        let names = Names::Write(class, subject_for_rules(name)?);
        let decision = policy.decide(principal, destination.tenant(), destination.is_qualified(), names)?;
        let (scope, rule) = &decision;
        if let Scope::One(tenant) = scope
            && principal.role() == Role::Tenant
            && at_home.is_some()
        {
            check_site_form(&tenant.section(), principal, raw)?;
        }

        // The reliable classes have backpressure, so on a shared name one tenant could delay another.
        if *rule == Rule::Shared && class.is_reliable() {
            return Err(Deny::SharedClass);
        }
        Ok(decision)
    }

    fn works_in(&self, region: Region<'_>, principal: &Principal) -> bool {
        principal.region() == Some(region.name()) && region.may_write(self.0.raw())
    }
}

/// Refuses a publish to a subject that is reserved for brokers or stores, or for the clients of its own tenant.
#[inline]
fn check_reserved_write(destination: &Destination<'_>, principal: &Principal) -> Result<(), Deny> {
    let raw = destination.raw();
    let is_own = principal.tenant().as_str() == destination.tenant();
    if raw.is_advisory(destination.class()) && principal.role() != Role::Internal {
        return Err(if is_own { Deny::AdvisoryWrite } else { Deny::CrossTenant });
    }
    let may_inquire = principal.role() == Role::Superuser && is_inquiry(raw.as_str());
    if !is_own && is_ungrantable(raw) && !may_inquire {
        return Err(Deny::CrossTenant);
    }
    if is_broker_only(raw) || (is_replication_subject(raw.as_str()) && principal.role() != Role::Internal) {
        return Err(Deny::HomeOnly);
    }
    Ok(())
}

/// Returns true if no grant covers a name: those for the tenant's home, and retained messages.
fn is_ungrantable(name: RawName<'_>) -> bool {
    is_for_home(name.as_str()) || name.as_str().starts_with(RETAINED_PREFIX)
}

/// Checks the deny rules for a name as it addresses a store. They can keep an agent from one site.
fn check_site_form(section: &Section, principal: &Principal, name: RawName<'_>) -> Result<(), Deny> {
    // Acknowledgements are skipped: their site is the token at which rules expect the name of the stream.
    let has_site = Addressed::parse(name.as_str()).is_some_and(|addressed| !addressed.is_acknowledgement());
    if has_site && section.denying_rule(principal, true, name).is_some() { Err(Deny::DenyList) } else { Ok(()) }
}

impl Operation for Read {
    const ACCESS: Access = Access::Read;

    fn decide(&self, policy: &Policy, principal: &Principal) -> Result<(Scope, Rule), Deny> {
        let filter = &self.0;
        let TenantPattern::One(id) = filter.tenant() else {
            return match principal.role() {
                Role::Superuser => Ok((Scope::All, Rule::Superuser)),
                Role::Node | Role::Internal => Err(Deny::Role),
                Role::Tenant | Role::Unchecked => Err(Deny::AllTenants),
            };
        };
        policy.naming.check_form(filter)?;
        if is_for_home(filter.raw().as_str()) {
            return Err(Deny::HomeOnly);
        }
        let ruled = filter_for_rules(filter.raw());
        // A grant on a name gives no permission on its retained message.
        let raw = if id == principal.tenant() { &*ruled } else { filter.raw() };
        policy.decide(principal, id.as_str(), filter.form().has_tenant(), Names::Read(filter.classes(), raw))
    }

    fn works_in(&self, region: Region<'_>, _principal: &Principal) -> bool {
        region.may_subscribe(self.0.raw())
    }
}

impl Operation for Relay<'_> {
    const ACCESS: Access = Access::Write;

    fn decide(&self, _policy: &Policy, principal: &Principal) -> Result<(Scope, Rule), Deny> {
        if principal.role() != Role::Node || principal.node() != Some(self.edge.peer()) {
            return Err(Deny::Role);
        }
        if !self.edge.may_receive(self.tenant.key()) {
            return Err(Deny::EdgeTenant);
        }
        Ok((Scope::One(Arc::clone(self.tenant)), Rule::Node))
    }
}

impl Operation for Administer<'_> {
    const ACCESS: Access = Access::Read;
    const IS_TRAFFIC: bool = false;

    fn decide(&self, policy: &Policy, principal: &Principal) -> Result<(Scope, Rule), Deny> {
        match (principal.role(), self.tenant) {
            (Role::Superuser, None) => Ok((Scope::All, Rule::Superuser)),
            (Role::Superuser, Some(id)) => Ok((Scope::One(policy.tenant(id)?), Rule::Superuser)),
            (Role::Tenant | Role::Unchecked, Some(id)) if id == principal.tenant().as_str() => {
                Ok((Scope::One(policy.tenant(id)?), Rule::Own))
            }
            (Role::Tenant | Role::Unchecked, _) => Err(Deny::CrossTenant),
            (Role::Node | Role::Internal, _) => Err(Deny::Role),
        }
    }
}

/// Log line of a refusal, in Cresco's form:
/// `DENY <READ|WRITE> '<dest>' for CrescoIdentity{tenant=…, region=…, agent=…, uid=…} : <reason>`.
pub struct DenyLine<'a> {
    /// Kind of access.
    pub access: Access,
    /// Destination or filter as the client wrote it.
    pub destination: &'a [u8],
    /// Principal that was refused.
    pub principal: &'a Principal,
    /// Reason for refusing.
    pub reason: Deny,
}

impl DenyLine<'_> {
    /// Records the refusal in the tenant, for its list of problems and the dashboard. Returns the line to log, or
    /// `None` if the tenant has exceeded its rate of log lines.
    #[must_use]
    pub fn record(&self, tenant: &Tenant, now: Time) -> Option<String> {
        if Outcome::of_denial(self.reason) != Outcome::Expected {
            tenant.note_refused(self.principal, self.reason, false, now);
        }
        if !tenant.lines().denials.allow(now) {
            return None;
        }
        let agent = self.principal.named().map(|(region, agent)| format!("{region}/{agent}"));
        let agent = agent.as_deref().unwrap_or("a client without a name");
        let note = format!("{} '{}' by {agent}", self.access.as_str(), Escaped(self.destination));
        tenant.lines().note_refusal(self.reason, note);
        Some(self.to_string())
    }
}

impl fmt::Display for DenyLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "DENY {} '{}' for {} : {}",
            self.access.as_str(),
            Escaped(self.destination),
            self.principal,
            self.reason.text(self.principal.tenant().as_str())
        )?;
        if let Some(name) = self.principal.unusable_name()
            && self.reason == Deny::NotInAllowList
        {
            write!(f, "; its CN '{}' is no valid name, so {{agent}} matches nothing for it", name.escape_debug())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
