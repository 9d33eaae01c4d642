//! Binary encoding of the types in a bundle. One list of fields defines how a type is both written and read.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use glocal_core::access::bundle::{
    Administrators, AgentRule, ClientAddresses, EdgeEntry, EdgeTerms, Extension, Fleet, Grant, GrantAccess, Head, Home,
    IssuerEntry, NodeEntry, Revocation, Section, SectionEntry, SectionId, StreamTerms, TenantAnswer, TenantChange,
    TenantIdForm, TenantPart, TenantRequest,
};
use glocal_core::access::identity::KeyId;
use glocal_core::name::{HostPort, Label, NameError, NodeId, RawFilter, TenantId};
use glocal_core::quota::rate::RateLimits;
use glocal_core::time::UnixTime;

/// Encoding version of heads, requests, responses, and sections without extensions. This encoding never changes.
const PLAIN: u16 = 1;
/// Encoding version of sections that end with a list of extensions. Sections of the first layout have the versions 1
/// to 3.
const EXTENDED: u16 = 4;
/// Encoding version of requests with rules for fleets. The fields are the same, but an earlier re-signer must refuse
/// them.
const WITH_FLEETS: u16 = 4;

/// Tags of the variants of [`Revocation`].
const REVOCATION_SERIAL: u32 = 0;
const REVOCATION_ISSUED_BEFORE: u32 = 1;
/// Reason to refuse the bytes of a value.
pub(super) enum Fault {
    /// The bytes are malformed.
    Bytes(DecodeError),
    /// A name is invalid.
    Name(NameError),
    /// The encoding version (*form*) is unknown.
    Form(u16),
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::Bytes(error)
    }
}

impl From<NameError> for Fault {
    fn from(error: NameError) -> Self {
        Self::Name(error)
    }
}

/// A value in a head or section. Names are written as text and checked when they are read.
pub(super) trait Form: Sized {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError>;
    fn read(from: &mut impl Decoder) -> Result<Self, Fault>;
}

/// A value that is decoded according to the encoding version that precedes it.
pub(super) trait Layout: Sized {
    /// Highest encoding version that this release reads. A higher one is from a later release.
    const NEWEST: u16;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault>;
}

impl<T: Form> Layout for T {
    // The versions below `EXTENDED` were used by the first layout, so they do not indicate a later release.
    const NEWEST: u16 = EXTENDED - 1;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault> {
        if form == PLAIN { T::read(from) } else { Err(Fault::Form(form)) }
    }
}

impl Layout for Section {
    const NEWEST: u16 = EXTENDED;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault> {
        if form != PLAIN && form != EXTENDED {
            return Err(Fault::Form(form));
        }
        let mut section = read_plain_section(from)?;
        if form == EXTENDED {
            section.extensions = Form::read(from)?;
            // Each section has only one encoding.
            if section.extensions.is_empty() {
                return Err(DecodeError::Other("the list of extensions is empty").into());
            }
            // Restore the fields whose values are carried by extensions.
            section.complete_home();
            section.complete_sites();
            section.complete_session_stores();
            section.decode_fleet_rules();
        }
        Ok(section)
    }
}

impl Encode for Versioned<&Section> {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let section = self.0;
        if section.extensions.is_empty() {
            PLAIN.encode(to)?;
            return write_plain_section(section, to);
        }
        EXTENDED.encode(to)?;
        write_plain_section(section, to)?;
        section.extensions.write(to)
    }
}

impl Layout for TenantRequest {
    const NEWEST: u16 = WITH_FLEETS;

    fn read_body(form: u16, from: &mut impl Decoder) -> Result<Self, Fault> {
        if form != PLAIN && form != WITH_FLEETS {
            return Err(Fault::Form(form));
        }
        Ok(Self { at: Form::read(from)?, change: Form::read(from)? })
    }
}

impl Encode for Versioned<&TenantRequest> {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let TenantRequest { at, change } = self.0;
        let has_fleets = change.as_ref().is_some_and(|change| change.part.has_fleet_rules());
        let form = if has_fleets { WITH_FLEETS } else { PLAIN };
        form.encode(to)?;
        at.write(to)?;
        change.write(to)
    }
}

/// A value that is preceded by its encoding version.
pub(super) struct Versioned<T>(pub(super) T);

impl<T: Form> Encode for Versioned<&T> {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        PLAIN.encode(to)?;
        self.0.write(to)
    }
}

/// The fault is a part of the decoded value, because bincode's error type cannot carry it.
impl<T: Layout> Decode<()> for Versioned<Result<T, Fault>> {
    fn decode<D: Decoder<Context = ()>>(from: &mut D) -> Result<Self, DecodeError> {
        let form = u16::decode(from)?;
        Ok(Self(T::read_body(form, from)))
    }
}

/// Implements [`Form`] for values that bincode encodes by itself.
macro_rules! plain {
    ($($value:ty),*) => {$(
        impl Form for $value {
            fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
                self.encode(to)
            }

            fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
                Ok(Decode::decode(from)?)
            }
        }
    )*};
}

/// Implements [`Form`] for names.
macro_rules! names {
    ($($name:ident: $parse:ident),*) => {$(
        impl Form for $name {
            fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
                self.to_string().encode(to)
            }

            fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
                let text: String = Decode::decode(from)?;
                Ok(Self::$parse(text.as_ref())?)
            }
        }
    )*};
}

/// Implements [`Form`] for structs, by their fields in the order of their encoding.
macro_rules! fields {
    ($($name:ident { $($field:tt),* })*) => {$(
        impl Form for $name {
            fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
                $(self.$field.write(to)?;)*
                Ok(())
            }

            fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
                Ok(Self { $($field: Form::read(from)?),* })
            }
        }
    )*};
}
pub(super) use fields;

/// Defines the functions that write and read the fields which both forms of a section share.
macro_rules! plain_section {
    ($($field:ident),*) => {
        fn write_plain_section(section: &Section, to: &mut impl Encoder) -> Result<(), EncodeError> {
            $(section.$field.write(to)?;)*
            Ok(())
        }

        fn read_plain_section(from: &mut impl Decoder) -> Result<Section, Fault> {
            Ok(Section { $($field: Form::read(from)?,)* sites: Vec::new(), session_stores: Vec::new(), extensions: Vec::new() })
        }
    };
}

plain_section! {
    tenant, nonce, issuers, edges, grants, weight, sessions_max, limits, terms, memory_bytes, revocations, rules,
    owner_only_replies, administrators, streams
}
plain!(bool, String, u8, u16, u32, u64, i64, [u8; 16], [u8; 32], [u32; 4], [Option<u64>; 4]);
names!(HostPort: parse, Label: parse, NodeId: parse, RawFilter: parse, TenantId: parse_namespace);
fields! {
    KeyId { 0 }
    SectionId { 0 }
    UnixTime { 0 }
    Head {
        fabric, epoch, version, roots, nodes, superusers, edges, max_payload_bytes, tenant_id_form, resigner,
        revocations, sections, issued, expires
    }
    NodeEntry { node, tenant, issuers, clients }
    ClientAddresses { nats, nats_ws }
    EdgeEntry { name, a, b }
    Extension { kind, critical, bytes }
    Administrators { agents, revision }
    StreamTerms { home, generation, stream_bytes, streams_max, consumers_max }
    IssuerEntry { key, regions }
    RateLimits {
        messages_per_s, bytes_per_s, burst_ms, live_percent, ctrl_percent, session_messages_per_s, session_bytes_per_s
    }
    EdgeTerms { class_weights, bytes_per_s, class_bytes_per_s }
    TenantChange { base, part }
    TenantAnswer { version, digest, part }
}

/// A rule is read in its encoded form. Only its section can determine whether a prefix of its filter marks a rule for a
/// fleet.
impl Form for AgentRule {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        let rule = self.encoded().ok_or(EncodeError::Other("the filter of a rule is too long"))?;
        rule.region.write(to)?;
        rule.agent.write(to)?;
        rule.deny.write(to)?;
        rule.write.write(to)?;
        rule.filter.write(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        Ok(Self {
            region: Form::read(from)?,
            agent: Form::read(from)?,
            deny: Form::read(from)?,
            write: Form::read(from)?,
            filter: Form::read(from)?,
            fleet: Fleet::default(),
        })
    }
}

impl Form for TenantPart {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        self.grants.write(to)?;
        self.rules.write(to)?;
        self.owner_only_replies.write(to)?;
        self.revocations.write(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        Ok(Self {
            grants: Form::read(from)?,
            rules: Vec::<AgentRule>::read(from)?.into_iter().map(AgentRule::decoded).collect(),
            owner_only_replies: Form::read(from)?,
            revocations: Form::read(from)?,
        })
    }
}

impl Form for Grant {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        let grant = self.encoded().ok_or(EncodeError::Other("the filter of a grant is too long"))?;
        grant.name.write(to)?;
        grant.tenant.write(to)?;
        grant.access.subscribes().write(to)?;
        grant.access.publishes().write(to)?;
        grant.filter.write(to)?;
        grant.expires.write(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        let grant = Self {
            name: Form::read(from)?,
            tenant: Form::read(from)?,
            access: GrantAccess::from_permissions(Form::read(from)?, Form::read(from)?),
            filter: Form::read(from)?,
            expires: Form::read(from)?,
        };
        Ok(grant.decoded())
    }
}

/// Only the first broker is written. The others of a cell are in an extension of the section.
impl Form for Home {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        self.brokers().first().ok_or(EncodeError::Other("a home has no broker"))?.write(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        NodeId::read(from).map(Self::Broker)
    }
}

impl Form for SectionEntry {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        let id = self.id.ok_or(EncodeError::Other("a section has no id"))?;
        self.digest.write(to)?;
        id.write(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        Ok(Self { digest: Form::read(from)?, id: Some(Form::read(from)?) })
    }
}

impl<T: Form> Form for Option<T> {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        self.is_some().encode(to)?;
        self.iter().try_for_each(|value| value.write(to))
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        if bool::read(from)? { T::read(from).map(Some) } else { Ok(None) }
    }
}

/// A refusal is encoded as `false` and its text.
impl<T: Form> Form for Result<T, String> {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        self.is_ok().encode(to)?;
        match self {
            Ok(value) => value.write(to),
            Err(text) => text.write(to),
        }
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        Ok(if bool::read(from)? { Ok(T::read(from)?) } else { Err(String::read(from)?) })
    }
}

impl<T: Form> Form for Vec<T> {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        (self.len() as u64).encode(to)?;
        self.iter().try_for_each(|value| value.write(to))
    }

    /// Claims the memory of all items before it is allocated, as bincode does.
    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        let len = usize::try_from(u64::read(from)?).map_err(|_| DecodeError::LimitExceeded)?;
        from.claim_container_read::<T>(len)?;
        let mut items = Self::with_capacity(len);
        for _ in 0..len {
            from.unclaim_bytes_read(size_of::<T>());
            items.push(T::read(from)?);
        }
        Ok(items)
    }
}

impl Form for TenantIdForm {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        (*self == Self::Opaque).encode(to)
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        Ok(if bool::read(from)? { Self::Opaque } else { Self::Plain })
    }
}

impl Form for Revocation {
    fn write(&self, to: &mut impl Encoder) -> Result<(), EncodeError> {
        match self {
            Self::Serial { issuer, serial } => {
                REVOCATION_SERIAL.encode(to)?;
                issuer.write(to)?;
                serial.write(to)
            }
            Self::IssuedBefore { region, agent, before } => {
                REVOCATION_ISSUED_BEFORE.encode(to)?;
                region.write(to)?;
                agent.write(to)?;
                before.write(to)
            }
        }
    }

    fn read(from: &mut impl Decoder) -> Result<Self, Fault> {
        match u32::read(from)? {
            REVOCATION_SERIAL => Ok(Self::Serial { issuer: Form::read(from)?, serial: Form::read(from)? }),
            REVOCATION_ISSUED_BEFORE => Ok(Self::IssuedBefore {
                region: Form::read(from)?,
                agent: Form::read(from)?,
                before: Form::read(from)?,
            }),
            _ => Err(DecodeError::Other("unknown kind of revocation").into()),
        }
    }
}
