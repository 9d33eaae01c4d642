//! Tests that a wrong lookup in the checked table panics, also if its key is absent from the file.

use std::path::{Path, PathBuf};

use glocal_core::name::TenantId;
use glocal_settings::Findings;

use crate::table::Table;
use crate::walk::walk;

fn defaults() -> Table {
    walk(&Findings::new(Path::new("node.toml"), Vec::new()), &[], &[], []).0
}

#[test]
#[should_panic(expected = "ready_fille is not a key")]
fn a_lookup_of_an_unknown_key_panics() {
    defaults().source_of("ready_fille");
}

#[test]
#[should_panic(expected = "http_port has another type")]
fn a_lookup_with_another_type_panics() {
    defaults().get::<PathBuf>("http_port");
}

#[test]
#[should_panic(expected = "broker_superuser_tenants has another type")]
fn a_lookup_of_a_list_as_one_value_panics() {
    defaults().get::<TenantId>("broker_superuser_tenants");
}

#[test]
#[should_panic(expected = "http_port needs a larger type")]
fn a_lookup_with_too_small_an_integer_panics() {
    defaults().integer::<u8>("http_port");
}
