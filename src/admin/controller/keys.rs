//! Warns the operator of a root certificate that expires soon, of a root key on a reachable machine, and of an
//! unfinished replacement of the CAs (*rekey*).

use glocal_core::access::identity::certificate_facts;
use glocal_core::time::UnixTime;
use glocal_fabric::Plan;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::rekey::{Phase, ROOT_KEY};
use glocal_node::context::controller::enrolment;

use crate::Directory;
use crate::limits::AUTHORITY_WARNING_SECONDS;

/// Returns the name of each kind of warning, with its text if the warning applies.
pub(crate) fn warnings(directory: &Directory, plan: &Plan, now: UnixTime) -> [(&'static str, Option<String>); 3] {
    [
        ("root", root_expiry_warning(directory, now)),
        (enrolment::ROOT_KEY, root_key_warning(directory, plan)),
        (enrolment::REKEY_PHASE, rekey_warning(directory)),
    ]
}

fn root_expiry_warning(directory: &Directory, now: UnixTime) -> Option<String> {
    let newest = read_certificates(&directory.path("root/root.pem")).ok()?.pop()?;
    let ends = certificate_facts(&newest).ok()?.not_after;
    if ends.0 - now.0 >= AUTHORITY_WARNING_SECONDS {
        return None;
    }
    Some(format!(
        "the root expires at {ends}, and the fabric with it; run 'glocal fabric rekey --root' with the root key"
    ))
}

fn root_key_warning(directory: &Directory, plan: &Plan) -> Option<String> {
    let key = directory.path(ROOT_KEY);
    let is_reachable = plan.controller().is_some_and(|node| !node.listen.is_loopback());
    if !is_reachable || !key.exists() {
        return None;
    }
    Some(format!(
        "{} lies on a machine that others can reach, and no rekey repairs its theft; move it to a safe place",
        key.display()
    ))
}

fn rekey_warning(directory: &Directory) -> Option<String> {
    let rekey = directory.rekey().ok()??;
    let began = UnixTime(rekey.began);
    match rekey.phase {
        Phase::Begun => {
            Some(format!("the rekey of {began} has not replaced all keys yet; 'glocal fabric rekey' continues it"))
        }
        Phase::Overlap if directory.missed(None).ok()?.is_some_and(|missed| missed.has_finished_rekey) => None,
        Phase::Overlap => Some(format!(
            "the old CAs are still accepted, since the rekey of {began}; 'glocal fabric rekey --finish' ends that"
        )),
        Phase::Finished => None,
    }
}
