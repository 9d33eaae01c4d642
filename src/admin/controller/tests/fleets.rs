//! Rules for fleets in a running fabric.

use glocal_core::access::bundle::FLEETS;

use super::*;

impl Fabric {
    fn with_plant() -> Self {
        let fabric = Self::new();
        fabric.edit(|draft| draft.add_broker(&broker("plant/b1", "b1.example"), &[id("acme")], None).unwrap()).unwrap();
        fabric
    }

    fn confine(&self, access: &str, topic: &str) -> Result<(), ChangeError> {
        let rule =
            format!("tenant = 'acme'\nagent = 'press-*'\neffect = 'allow'\naccess = '{access}'\ntopic = '{topic}'");
        self.apply(&format!("{}\n[[rule]]\n{rule}\n", self.directory.edited_text().unwrap()))
    }

    fn warnings(&self, name: &str) -> String {
        let purpose = Purpose { broker: false, name: name.to_owned() };
        self.after(0, |issuer| issuer.create_token(purpose, 1, 3_600, Extras::default(), None))
            .unwrap()
            .warnings
            .join("\n")
    }
}

#[test]
fn the_first_rule_adds_a_critical_extension() {
    let fabric = Fabric::with_plant();
    fabric.confine("write", "readings/{agent}").unwrap();
    let bundle = fabric.directory.bundle().unwrap();
    let acme = bundle.section("acme").unwrap();
    assert_eq!(acme.critical_types(), [FLEETS]);
    assert_eq!(acme.rules[0].to_string(), "allow write readings.{agent} by press-*");
}

#[test]
fn a_token_warns_of_a_name_that_is_not_confined_or_not_alone() {
    let fabric = Fabric::with_plant();
    assert_eq!(fabric.warnings("acme/hq/laptop"), "", "the tenant has no such rules yet");
    fabric.confine("write", "readings/{agent}").unwrap();
    for name in ["acme/hq/presse-1", "acme/hq/press*", "acme/hq/*"] {
        assert!(fabric.warnings(name).contains(&format!("confines {name}, so it may read and write all")), "{name}");
    }
    for name in ["acme/hq/press-1", "acme/hq/press-*", "acme/plant/press-*", "acme/hq/press-1", "acme/hq/admin"] {
        assert_eq!(fabric.warnings(name), "", "{name}");
    }

    fabric.enrol(0, &fabric.token("acme/hq/press-2"), &key()).unwrap();
    for name in ["acme/plant/press-1", "acme/plant/press-2"] {
        assert!(fabric.warnings(name).contains("is also used in hq"), "{name}");
    }
    fabric.enrol(0, &fabric.token("acme/hq/press-3"), &key()).unwrap();
    fabric.revoke("press-3", UnixTime(now().0 + 1));
    assert_eq!(fabric.warnings("acme/plant/press-3"), "");
}

#[test]
fn the_bundle_does_not_grow_with_the_fleet() {
    let fabric = Fabric::new();
    fabric.confine("write", "readings/{agent}").unwrap();
    let sections = || fabric.directory.bundle().unwrap().head().sections.clone();
    let before = sections();
    let token = fabric.token_by(0, "acme/hq/press-*", 20, None).unwrap();
    for _ in 0..20 {
        fabric.enrol(0, &token, &key()).unwrap();
    }
    fabric.apply(&fabric.directory.edited_text().unwrap()).unwrap();
    assert_eq!(sections(), before);
}
