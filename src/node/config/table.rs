//! Checked values, and tables of them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use glocal_core::access::sink::Sink;
use glocal_core::name::{HostPort, Label, NodeId, OwnedName, TenantId};
use glocal_store::DatabaseUrl;

use super::Place;
use super::glob::TenantGlob;
use super::value::SecretSource;

/// Checked keys of one table.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Table {
    /// Line of the table's header; 1 for the file itself.
    pub(super) line: usize,
    pub(super) slots: BTreeMap<&'static str, Slot>,
}

/// Value and source of one key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Slot {
    pub(super) value: Option<Value>,
    /// Source of the value; `None` for a default.
    pub(super) place: Option<Place>,
}

impl Table {
    /// Returns the checked value of a key, or its default. Returns `None` if the key has no value, a bad one, or one of
    /// another type.
    pub(super) fn get<T: FromValue>(&self, key: &str) -> Option<T> {
        T::from_value(self.slots.get(key)?.value.as_ref()?)
    }

    /// Returns an integer in a type that holds the range of its key.
    pub(super) fn integer<T: TryFrom<u64>>(&self, key: &str) -> Option<T> {
        T::try_from(self.get(key)?).ok()
    }

    /// Returns the source of a key, even if its value is bad.
    pub(super) fn given(&self, key: &str) -> Option<&Place> {
        self.slots.get(key)?.place.as_ref()
    }
}

/// Type that a checked value can have.
pub(super) trait FromValue: Sized {
    /// Returns the value if it has this type.
    fn from_value(value: &Value) -> Option<Self>;
}

/// Declares the types of checked values. Each type belongs to one variant.
macro_rules! values {
    ($($variant:ident: $type:ty;)*) => {
        /// Checked value.
        #[derive(Clone, Debug, PartialEq)]
        pub(super) enum Value { $($variant($type),)* List(Vec<Value>) }

        $(impl FromValue for $type {
            fn from_value(value: &Value) -> Option<Self> {
                if let Value::$variant(value) = value { Some(value.clone()) } else { None }
            }
        })*
    };
}

values! {
    Bool: bool;
    Integer: u64;
    Word: &'static str;
    Text: String;
    Label: Label;
    Node: NodeId;
    Tenant: TenantId;
    Glob: TenantGlob;
    Name: OwnedName;
    Sink: Sink;
    Ip: IpAddr;
    Listen: Option<SocketAddr>;
    Address: HostPort;
    Path: PathBuf;
    Secret: SecretSource;
    Database: DatabaseUrl;
    Table: Table;
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::List(items) = value { items.iter().map(T::from_value).collect() } else { None }
    }
}
