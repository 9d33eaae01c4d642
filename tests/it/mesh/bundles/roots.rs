//! A broker whose `root.pem` also has the root of a partner. Only a root of the bundle in force may sign the next one.
//!
//! tier: complete

use std::path::PathBuf;

use glocal_config::Config;
use glocal_core::limits::BUNDLE_VERSION_STEP as STEP;
use glocal_fabric::apply::now;
use glocal_fabric::pki::{self, Ca};
use glocal_wire::bundle::{EarlierSections, Envelope};

use crate::fixtures::label;
use crate::mesh::attacks::hostile_bundle::{attacked, head_of, refused, tell};
use crate::support::fabric::Fabric;
use crate::support::node::{GLOBAL, Local};

const REFUSAL: &str = "that the fabric's bundle does not list";

/// Makes a root, and appends it to the global broker's `root.pem`.
fn partner(fabric: &Fabric) -> Ca {
    let root = Ca::make(&label("partner"), None, now()).unwrap();
    std::fs::write(file(fabric, "root.pem"), fabric.root_pem() + &pki::to_pem(root.der())).unwrap();
    root
}

fn file(fabric: &Fabric, name: &str) -> PathBuf {
    fabric.node_dir(GLOBAL).join(name)
}

/// Signs the brokers' bundle files under `root`, which they then list beside the fabric's own.
fn sign_under(root: &Ca, fabric: &Fabric, name: &str, version: u64) {
    let key = pki::new_bundle_key().unwrap();
    let certificate = pki::make_bundle_certificate(root, &label(name), 1, &key, now()).unwrap();
    fabric.sign_heads_with(&key, &certificate, |head| {
        head.fabric = label(name);
        head.version = version;
        head.roots = vec![pki::key_id(&fabric.root()).unwrap(), pki::key_id(root.der()).unwrap()];
    });
}

/// Returns the version with which the global broker starts.
async fn started(fabric: &Fabric) -> u64 {
    let global = Local::start(fabric, GLOBAL).await;
    let version = global.0.context().shared.bundle().1;
    global.0.leave().await;
    version
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_broker_takes_a_bundle_of_another_root_only_after_its_own_has_listed_it() {
    let fabric = Fabric::new();
    let root = partner(&fabric);
    let (global, neighbour) = attacked(&fabric).await;
    let context = global.0.context();

    let copy = fabric.fork();
    sign_under(&root, &copy, "trial", 5 * STEP);
    let (head, digest) = head_of(&copy);
    tell(&neighbour, 5 * STEP, digest, head).await;
    refused(&global, "signature").await;
    sign_under(&root, &fabric, "trial", 5 * STEP);
    let report = context.reloader.reload(context).await;
    assert!(report.refused.concat().contains(REFUSAL), "{report:?}");
    assert_eq!(context.shared.bundle().1, 1);

    // A change of the root takes two steps, and outlasts a restart.
    fabric.sign_heads(|head| head.version = STEP);
    context.reloader.reload(context).await;
    sign_under(&root, &fabric, "trial", 2 * STEP);
    context.reloader.reload(context).await;
    assert_eq!(context.shared.bundle().1, 2 * STEP);
    global.0.leave().await;
    assert_eq!(started(&fabric).await, 2 * STEP);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_takes_no_file_of_a_partner() {
    let fabric = Fabric::new();
    let root = partner(&fabric);
    let (configured, stored) = (file(&fabric, "bundle.glocal"), file(&fabric, "state/bundle.glocal"));
    let own = std::fs::read(&configured).unwrap();
    assert_eq!(started(&fabric).await, 1);

    // A bundle with another name of the fabric would replace the stored one, whatever its version.
    for name in ["other", "trial"] {
        sign_under(&root, &fabric, name, STEP);
        let config = Config::load(&fabric.config(GLOBAL), &[], []).unwrap().config;
        let errors = format!("{:?}", glocal_node::start::check_files(&config).errors);
        assert!(errors.contains(REFUSAL), "{errors}");
        assert!(glocal_node::prepare(config).is_err());

        std::fs::write(&stored, &own).unwrap();
        assert_eq!(started(&fabric).await, 1);
        std::fs::remove_file(&stored).unwrap();
    }

    let foreign = std::fs::read(&configured).unwrap();
    std::fs::write(&stored, &foreign).unwrap();
    std::fs::write(&configured, &own).unwrap();
    assert_eq!(started(&fabric).await, 1);

    // The fabric's own head, with the partner's sections as those that await a successor.
    std::fs::remove_file(&stored).unwrap();
    fabric.sign_heads(|head| head.sections.iter_mut().for_each(|entry| entry.digest[31] ^= 1));
    let Envelope { bundle_key_cert, head, signature, sections, .. } = Envelope::decode(&foreign).unwrap();
    let earlier = vec![EarlierSections { until: now().0 + 600, bundle_key_cert, head, signature, sections }];
    let mixed = Envelope { earlier, node: None, ..Envelope::decode(&std::fs::read(&configured).unwrap()).unwrap() };
    std::fs::write(&configured, mixed.encode().unwrap()).unwrap();
    let global = Local::start(&fabric, GLOBAL).await;
    assert_eq!(global.0.context().trust().bundle().sections().len(), 0);
}
