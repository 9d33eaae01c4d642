//! Holds the validated values of configuration keys, with their sources, and looks them up by key and type.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use glocal_client::dial::Proxy;
use glocal_core::access::sink::Sink;
use glocal_core::name::{Label, NodeId, OwnedName, TenantId};
use glocal_store::DatabaseUrl;

use super::Location;
use super::glob::TenantGlob;
use super::schema::Kind;
use super::value::{EdgeAddress, SecretSource};

/// Checked keys of one table.
///
/// With debug assertions, a lookup panics if the key is not in the table of keys, or has another type. Such a bug would
/// otherwise look like an absent key, and silently skip a check.
#[derive(Clone, Debug)]
pub(super) struct Table {
    /// Line of the table's header; 1 for the file itself.
    pub(super) line: usize,
    pub(super) slots: BTreeMap<&'static str, Slot>,
}

/// Value and source of one key.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) kind: &'static Kind,
    pub(super) value: Option<Value>,
    /// Source of the value; `None` for a default.
    pub(super) place: Option<Location>,
}

impl Table {
    /// Returns the checked value of a key, or its default. Returns `None` if the key has no value, or an invalid one.
    pub(super) fn get<T: FromValue>(&self, key: &str) -> Option<T> {
        let slot = self.slot(key)?;
        debug_assert!(T::IS_LIST == slot.kind.is_list() && T::is_of(slot.kind), "{key} has another type");
        T::from_value(slot.value.as_ref()?)
    }

    /// Returns an integer in a type that holds the range of its key.
    pub(super) fn integer<T: TryFrom<u64>>(&self, key: &str) -> Option<T> {
        if let Kind::Integer { max, .. }
        | Kind::Size { max, .. }
        | Kind::SizePerSecond { max }
        | Kind::Duration { max, .. } = self.slot(key)?.kind
        {
            debug_assert!(T::try_from(*max).is_ok(), "{key} needs a larger type");
        }
        T::try_from(self.get(key)?).ok()
    }

    /// Returns the source of a key, even if its value is invalid.
    pub(super) fn source_of(&self, key: &str) -> Option<&Location> {
        self.slot(key)?.place.as_ref()
    }

    fn slot(&self, key: &str) -> Option<&Slot> {
        debug_assert!(self.slots.contains_key(key), "{key} is not a key");
        self.slots.get(key)
    }
}

/// Type that a checked value can have.
pub(super) trait FromValue: Sized {
    /// True for the type of a list.
    const IS_LIST: bool = false;

    /// Returns true if keys of this kind have this type. For lists, it compares their entries.
    fn is_of(kind: &Kind) -> bool;

    /// Returns the value if it has this type.
    fn from_value(value: &Value) -> Option<Self>;
}

/// Declares the types of checked values. Each type belongs to one variant, and to some kinds of keys.
macro_rules! values {
    ($($variant:ident: $type:ty = $($kind:ident)|+;)*) => {
        /// Checked value.
        #[derive(Clone, Debug)]
        pub(super) enum Value { $($variant($type),)* List(Vec<Value>) }

        $(impl FromValue for $type {
            fn is_of(kind: &Kind) -> bool {
                matches!(kind, $(Kind::$kind { .. })|+)
            }

            fn from_value(value: &Value) -> Option<Self> {
                if let Value::$variant(value) = value { Some(value.clone()) } else { None }
            }
        })*
    };
}

values! {
    Bool: bool = Bool;
    Integer: u64 = Integer | Size | SizePerSecond | Duration | Rate;
    Word: &'static str = Choice;
    Text: String = Host | Origins | Text;
    Label: Label = Label;
    Node: NodeId = Node;
    Tenant: TenantId = Tenant | Tenants;
    Glob: TenantGlob = Globs;
    Name: OwnedName = Names;
    Sink: Sink = Sinks;
    Ip: IpAddr = Ip;
    Listen: Option<SocketAddr> = Listen;
    Address: EdgeAddress = Addresses;
    Proxy: Proxy = Proxy;
    Path: PathBuf = Path;
    Secret: SecretSource = SecretPem;
    Database: DatabaseUrl = Database;
    Table: Table = Tables;
}

impl<T: FromValue> FromValue for Vec<T> {
    const IS_LIST: bool = true;

    fn is_of(kind: &Kind) -> bool {
        T::is_of(kind)
    }

    fn from_value(value: &Value) -> Option<Self> {
        if let Value::List(items) = value { items.iter().map(T::from_value).collect() } else { None }
    }
}
