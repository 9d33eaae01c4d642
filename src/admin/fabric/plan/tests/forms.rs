//! Tests that all forms of a size, a duration or a time give the same plan.

use glocal_core::access::bundle::TenantAnswer;
use glocal_core::listener::Listener;

use super::Plan;
use crate::plan::{parse_part, render_part};

const PLAN: &str = "fabric = 'f'\noperator = 'o'\nleaf_days = 14\n[[region]]\nname = 'r'\n\
                    [[node]]\nname = 'r/n'\nrole = 'region'\n\
                    [[tenant]]\nid = 'a'\nregions = ['r']\nstream_bytes = 1610612736\nburst_ms = 1500\n\
                    bytes_per_s = 10000000\nedge_class_bytes_per_s = { bulk = 2000000 }\n\
                    [[tenant]]\nid = 'b'\nregions = ['r']\n\
                    [[grant]]\nname = 'g'\nfrom = 'a'\nto = 'b'\naccess = 'read'\nfilter = 'x'\nexpires = '2027-01-01'\n\
                    [[revocation]]\ntenant = 'a'\nregion = 'r'\nbefore = '2026-05-01T00:00:00Z'\n";

fn parsed(text: &str) -> Result<String, String> {
    Plan::parse(text, "p").map(|plan| format!("{plan:?}")).map_err(|errors| errors.to_string())
}

#[test]
fn units_dates_and_times_have_the_same_values() {
    let expected = parsed(PLAN).unwrap();
    for (plain, other) in [
        ("= 14", "= '2 weeks'"),
        ("1610612736", "'1.5 GiB'"),
        ("1500", "'1.5s'"),
        ("10000000", "'10 MB/s'"),
        ("2000000", "'2 MB/s'"),
        ("'2027-01-01'", "2027-01-01"),
        ("'2027-01-01'", "2027-01-01T01:00:00+01:00"),
        ("'2026-05-01T00:00:00Z'", "2026-05-01T00:00:00Z"),
        ("'2026-05-01T00:00:00Z'", "2026-05-01"),
        ("'2026-05-01T00:00:00Z'", "'2026-05-01'"),
    ] {
        assert!(PLAN.contains(plain), "{plain}");
        assert_eq!(parsed(&PLAN.replace(plain, other)).as_ref(), Ok(&expected), "{other}");
    }
}

#[test]
fn ambiguous_forms_name_the_line_and_the_cause() {
    for (plain, other, expected) in [
        ("'2026-05-01T00:00:00Z'", "2026-05-01T00:00:00", "p:29: revocation[0].before: a date has no time zone"),
        ("1610612736", "'2G'", "p:12: tenant[0].stream_bytes: the string \"2G\" can mean a decimal or a binary unit"),
        ("[[grant]]", "rule = [{ tenant = 'a' }]\n[[grant]]", "p:19: tenant[1].rule: rule = […] below a [[table]]"),
    ] {
        let error = parsed(&PLAN.replace(plain, other)).unwrap_err();
        assert!(error.starts_with(expected) && error.lines().count() == 1, "{error}");
    }
}

#[test]
fn a_tenants_file_keeps_the_time_of_day_at_which_a_grant_ends() {
    let text = "[[grant]]\nname = 'g'\nto = 'b'\naccess = 'read'\nfilter = 'x'\nexpires = 2027-01-01T12:30:00Z\n";
    let (_, part, _) = parse_part(text, "p").unwrap();
    let shown = render_part(&TenantAnswer { version: 1, digest: [0; 32], part: part.clone() });
    assert_eq!(parse_part(&shown, "p").unwrap().1, part);
}

#[test]
fn public_addresses_replace_the_inner_ports_and_need_their_host() {
    let text = "fabric = 'f'\noperator = 'o'\nresigner = 'r/n'\n[[region]]\nname = 'r'\n\
                [[node]]\nname = 'r/n'\nrole = 'region'\nhosts = ['inner', 'gate']\nenroll_port = 20\nnats_port = 22\n\
                enroll_address = 'gate:443'\nbroker_address = 'gate:1'\nbridge_address = 'other:2'\n\
                [[node]]\nname = 'r/m'\nrole = 'region'\nhosts = ['site']\n\
                [[tenant]]\nid = 'a'\nregions = ['r']\n\
                [[edge]]\nname = 'e'\ndial = 'r/m'\naccept = 'r/n'\ntenants = ['a']\n";
    let plan = Plan::parse(text, "p").unwrap();
    let node = &plan.nodes[0];
    let addresses =
        [plan.controller_address(), node.client_address(Listener::Native), node.client_address(Listener::Nats)];
    assert_eq!(addresses.map(|address| address.unwrap().to_string()), ["gate:443", "gate:1", "inner:22"]);
    assert_eq!(plan.edges[0].address, "other:2");
    for (right, wrong, expected) in [
        ("gate:443", "door:443", "enroll_address: the broker's certificate must name 'door'"),
        ("gate:443", "gate", "is not <host>:<port>"),
        ("broker_address", "nats_ws_address", "needs a nats_ws_port"),
    ] {
        let error = parsed(&text.replace(right, wrong)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
