//! EST as foreign clients use it, and certificates of foreign CAs.

use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use glocal_enroll::est::decode_certificates;
use glocal_fabric::pki::to_pem;

use super::machine::{Hub, Machine, text};

fn openssl(machine: &Machine, words: &str) {
    text(&Command::new("openssl").args(words.split(' ')).current_dir(machine.path("")).output().unwrap());
}

/// Calls a route below `/.well-known/est/`. Returns the certificates of the answer in PEM form, or the text of a
/// refusal.
fn call(hub: &Hub, machine: &Machine, route: &str, options: &[&str]) -> Result<Vec<String>, String> {
    let mut curl = Command::new("curl");
    curl.args(["-sSk", "--noproxy", "*"]).args(options).arg(format!("https://{}/.well-known/est/{route}", hub.enroll));
    let body = text(&curl.current_dir(machine.path("")).output().unwrap());
    let certificates = decode_certificates(body.as_bytes()).ok_or(body)?;
    Ok(certificates.iter().map(|der| to_pem(der)).collect())
}

fn credentials(token: &str) -> String {
    format!(":{}", token.rsplit(',').next().unwrap())
}

#[test]
fn routes_without_a_region_follow_the_rfc_and_those_with_one_stay() {
    needs!("curl", "faketime", "openssl");
    let hub = Hub::start(&[]);
    hub.broker_token("plant/b1", 4000);
    let device = Machine::new();
    let call = |route, options: &[&str]| call(&hub, &device, route, options).unwrap();
    let file = |name| std::fs::read_to_string(hub.machine.path("state/fabric").join(name)).unwrap();
    let [root, hq, plant] = ["root/root.pem", "regions/hq/ca.pem", "regions/plant/ca.pem"].map(file);
    assert_eq!(call("cacerts", &[]), [&*root, &*hq, &*plant]);
    assert_eq!(call("hq/cacerts", &[]), [&*root, &*hq]);

    openssl(&device, "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj / -keyout key -out request");
    let user = credentials(&hub.machine.ok(&["token", "create", "--agent", "acme/hq/press"]));
    let enrol = ["-u", &user, "--data-binary", "@request"];
    let [leaf] = call("simpleenroll", &enrol).try_into().unwrap();
    assert_eq!(call("hq/simpleenroll", &enrol), [&*leaf, &*hq]);
    std::fs::write(device.path("leaf"), &leaf).unwrap();
    let renew = ["--cert", "leaf", "--key", "key", "--data-binary", "@request"];
    assert_eq!([call("simplereenroll", &renew).len(), call("hq/simplereenroll", &renew).len()], [1, 2]);

    std::fs::write(device.path("root"), root).unwrap();
    let server = format!("127.0.0.1:{}", hub.port);
    let mut whoami = device.command(&["whoami", "-s", &server, "--root", "root", "--cert", "leaf", "--key", "key"]);
    let refused = whoami.current_dir(device.path("")).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("append the CA of region 'hq'"), "{refused:?}");
    std::fs::write(device.path("leaf"), leaf + &hq).unwrap();
    text(&whoami.output().unwrap());
}

#[test]
fn a_request_is_accepted_or_refused_with_its_true_reason() {
    needs!("curl", "faketime", "openssl");
    let hub = Hub::start(&[]);
    let user = credentials(&hub.machine.ok(&["token", "create", "--agent", "acme/hq/press-*", "--uses", "9"]));
    let device = Machine::new();
    for (key, refusal) in [
        ("ec -pkeyopt ec_paramgen_curve:P-256 -sha512", None),
        ("ec -pkeyopt ec_paramgen_curve:P-384 -sha512", None),
        ("ed25519", None),
        ("rsa:2048 -sha512", None),
        ("ec -pkeyopt ec_paramgen_curve:P-256 -sha1", Some("unsupported hash")),
        ("ec -pkeyopt ec_paramgen_curve:P-256 -sha3-256", Some("unsupported hash")),
        ("ec -pkeyopt ec_paramgen_curve:secp256k1", Some("the key of the certificate request is not")),
        ("ec -pkeyopt ec_paramgen_curve:P-521 -sha512", Some("the key of the certificate request is not")),
        ("ed448", Some("the key of the certificate request is not")),
        ("rsa:1024", Some("at least 2048 bits")),
    ] {
        openssl(&device, &format!("req -new -newkey {key} -nodes -subj / -keyout key -out request"));
        let answer = call(&hub, &device, "hq/simpleenroll", &["-u", &user, "--data-binary", "@request"]);
        match refusal {
            None => assert!(answer.is_ok(), "{key}: {answer:?}"),
            Some(reason) => assert!(answer.as_ref().is_err_and(|text| text.contains(reason)), "{key}: {answer:?}"),
        }
    }

    openssl(
        &device,
        "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -sha512 -nodes -subj / -keyout key -outform DER -out request",
    );
    let mut damaged = std::fs::read(device.path("request")).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    let refusal = glocal_enroll::est::requested_key(BASE64_STANDARD.encode(&damaged).as_bytes()).unwrap_err();
    assert_eq!(refusal, glocal_enroll::est::RequestError::Signature);
}

#[test]
fn the_manual_has_the_rule_and_a_template_for_subjects_of_active_directory() {
    needs!("faketime", "openssl");
    let manual = crate::tidy::text("docs/reference/security.md").unwrap();
    let device = Machine::new();
    let name_of = |subject: &str| {
        let subject = subject.replace(", ", "/");
        openssl(
            &device,
            &format!(
                "req -x509 -newkey ed25519 -nodes -subj /{subject} -addext basicConstraints=CA:FALSE -keyout key -outform DER -out leaf"
            ),
        );
        glocal_core::access::identity::leaf_name(&std::fs::read(device.path("leaf")).unwrap())
    };
    let reason = name_of("CN=press, OU=plant, OU=Machines, O=acme, DC=example").unwrap_err();
    assert!(manual.contains(&format!("`{}`", reason.code())));
    let template = manual.lines().find_map(|line| line.strip_prefix("Subject = ")).unwrap();
    let name = name_of(template.trim_matches('"')).unwrap();
    assert!(name.region.is_some() && name.agent.is_some());
}
