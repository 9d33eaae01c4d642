//! Lifetimes that outlast a cut.

use super::*;
use crate::pki::DAY_SECONDS;

const ALICE: &str = "agents/tenantA/alice@region-a.pem";
const BROKER: &str = "nodes/region-a-broker-a/node.pem";

fn with(keys: &str) -> Result<Plan, String> {
    let lines = PLAN.lines().filter(|line| !line.starts_with("leaf_days") && !line.starts_with("bundle_days"));
    Plan::parse(&format!("{keys}\n{}", lines.collect::<Vec<_>>().join("\n")), "p").map_err(|error| error.to_string())
}

#[test]
fn lifetimes_follow_from_the_cut_and_shorter_ones_are_refused() {
    for (keys, days) in [
        ("", [14, 30, 90, 31]),
        ("away_days = 3", [3, 30, 90, 31]),
        ("away_days = 3\nbundle_days = 8\nleaf_days = 14", [3, 8, 14, 9]),
        ("away_days = '8 weeks'", [56, 114, 190, 115]),
        ("away_days = 240", [240, 482, 804, 483]),
        ("bundle_days = 400", [26, 400, 90, 90]),
        ("leaf_days = 10\nleaf_days_max = 365", [2, 30, 10, 31]),
    ] {
        let plan = with(keys).unwrap();
        assert_eq!([plan.days_away(), plan.bundle_days, plan.leaf_days, plan.days_revoked()], days, "{keys}");
    }
    let error = with("away_days = 60\nbundle_days = 121\nleaf_days = 203").unwrap_err();
    for part in ["p:2: bundle_days: is too short", "at least 122", "p:3: leaf_days: is too short", "at least 204"] {
        assert!(error.contains(part), "{error}");
    }
    assert!(with("away_days = 241").unwrap_err().contains("from 1 to 240"));
    let unsigned = with("away_days = 60\nresigner = 'off'").unwrap();
    assert!(unsigned.warnings[0].message.starts_with("without a resigner"));
}

#[test]
fn a_fabric_that_allows_longer_cuts_gets_files_that_outlast_them() {
    let fabric = Fabric { directory: tempfile::tempdir().unwrap(), plan: with("").unwrap() };
    let day = |number: i64| UnixTime(now().0 + number * DAY_SECONDS);
    let apply = |keys: &str, renew, at| {
        apply_at(&with(keys).unwrap(), &fabric.out(), Options { renew, ..0.into() }, at, &mut |_| {}).unwrap()
    };
    let deny =
        |path, at| explain(&fabric.chain(path), &fabric.roots(), &fabric.envelope("bundle/bundle.glocal"), at).deny();
    let validity = || {
        let bundle = fabric.bundle("bundle/bundle.glocal");
        (bundle.head().expires.0 - bundle.head().issued.0) / DAY_SECONDS
    };
    fabric.apply(&fabric.plan).unwrap();
    let warnings = apply("away_days = 60", Renew::Nothing, now()).warnings;
    assert!(matches!(&warnings[..], [only] if only.starts_with("certificates are too short")), "{warnings:?}");
    assert_eq!((validity(), deny(ALICE, day(100))), (122, Some(Deny::CertExpired)));
    assert_eq!(apply("away_days = 60", Renew::Planned, now()).warnings, [""; 0]);
    assert!(apply("away_days = 60", Renew::Planned, now()).is_unchanged());
    assert_eq!([ALICE, BROKER].map(|path| deny(path, day(121))), [None, None]);

    // The re-signer would repeat the long validity for ever.
    apply("", Renew::Nothing, now());
    assert_eq!(validity(), 30);

    let warnings = apply("away_days = 240", Renew::Planned, day(1826 - 803)).warnings;
    for file in ["regions/region-a/ca.pem", "bundle/bundle-key.pem"] {
        assert!(warnings.iter().any(|text| text.starts_with(file) && text.contains("804 days before")), "{warnings:?}");
    }
}
