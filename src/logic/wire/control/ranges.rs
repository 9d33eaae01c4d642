//! Checks that the fields of control frames are within their valid ranges, on encoding and on decoding.

use glocal_core::limits::{
    ALLOWED_SET_MACS_MAX, BUNDLE_DIGESTS_MAX, BUNDLE_PART_BYTES_MAX, CERTIFICATE_BYTES_MAX, CHAIN_CERTIFICATES_MAX,
    CLIENT_NAME_BYTES_MAX, LABEL_BYTES_MAX, MAX_PAYLOAD_BYTES_CEILING, QUALIFIED_BYTES_MAX, QUEUE_GROUP_BYTES_MAX,
    RAW_BYTES_MAX, TEXT_BYTES_MAX, UID_BYTES_MAX, UNSERVED_GROUPS_MAX,
};
use glocal_core::mesh::topology::BUCKETS;
use glocal_core::name::{Class, ClassSet};

use super::*;
use crate::limits::{BUNDLE_TRANSFER_BYTES_MAX, NODE_ID_BYTES_MAX};

/// Largest body of a control message that neighbours route to another broker, in bytes: the frame around it must fit,
/// too.
const ROUTED_BYTES_MAX: usize = 60 * 1024;
/// Maximum number of protocol versions in one hello: neighbours of two releases need two.
const HELLO_VERSIONS_MAX: usize = 16;
/// Longest role name in a welcome, in bytes.
const ROLE_BYTES_MAX: usize = 16;
/// Longest prefix of reply subjects in a welcome, in bytes: `_INBOX.<region>.<agent>.` and a reserve.
const INBOX_PREFIX_BYTES_MAX: usize = 256;
/// Longest code of a refusal or error, in bytes.
const CODE_BYTES_MAX: usize = 64;
/// Longest signature of a leaf over a link key, in bytes: RSA of 4096 bits.
const LEAF_SIGNATURE_BYTES_MAX: usize = 512;

/// Maximum total size of the certificate chain of a link key, in bytes: three certificates of the largest size.
const LINK_CHAIN_BYTES_MAX: usize = 3 * CERTIFICATE_BYTES_MAX;

/// Highest code in a field that has two values: `access`, `tenant_id_form` and `by`.
const BINARY_CODE_MAX: u8 = 1;
/// Highest code in [`InterestUpdate::start`](super::InterestUpdate::start).
const INTEREST_START_MAX: u8 = 2;
/// Result of a check. The error is the name of the first field that is out of range.
type Checked = Result<(), &'static str>;

fn ensure(field: &'static str, is_valid: bool) -> Checked {
    if is_valid { Ok(()) } else { Err(field) }
}

fn at_most(field: &'static str, len: usize, max: usize) -> Checked {
    ensure(field, len <= max)
}

fn length(text: &Option<String>) -> usize {
    text.as_ref().map_or(0, String::len)
}

/// Checks the fields of any body. The bodies of clients' sessions are checked here, and the others by helpers.
pub(super) fn check(control: &Control) -> Checked {
    match control {
        Control::Hello(body) => {
            check_versions(&body.versions)?;
            at_most("client", body.client.len(), CLIENT_NAME_BYTES_MAX)?;
            ensure("default_class", Class::from_code(body.default_class).is_some())
        }
        Control::Welcome(body) => {
            at_most("node", body.node.len(), NODE_ID_BYTES_MAX)?;
            at_most("role", body.role.len(), ROLE_BYTES_MAX)?;
            check_identity(&body.tenant, &body.region, &body.agent, &body.uid)?;
            check_max_payload(body.max_payload)?;
            // Clients append a token to the prefix, so it must end with a dot.
            ensure("inbox", body.inbox.len() <= INBOX_PREFIX_BYTES_MAX && body.inbox.ends_with('.'))
        }
        Control::Subscribe(body) => {
            at_most("filter", body.filter.len(), QUALIFIED_BYTES_MAX)?;
            at_most("queue", length(&body.queue), QUEUE_GROUP_BYTES_MAX)
        }
        Control::Denied(body) => {
            ensure("access", body.access <= BINARY_CODE_MAX)?;
            at_most("subject", body.subject.len(), QUALIFIED_BYTES_MAX)?;
            check_reason(&body.code, &body.text)
        }
        Control::NoResponders(body) => {
            at_most("subject", body.subject.len(), QUALIFIED_BYTES_MAX)?;
            at_most("reply", body.reply.len(), QUALIFIED_BYTES_MAX)
        }
        Control::Unreached(body) => {
            at_most("broker", body.broker.len(), NODE_ID_BYTES_MAX)?;
            at_most("edge", body.edge.len(), LABEL_BYTES_MAX)
        }
        Control::Goodbye(body) => check_reason(&body.code, &body.text),
        Control::Error(body) => check_reason(&body.code, &body.text),
        Control::Subscribed(_) | Control::Unsubscribe(_) | Control::Ack(_) | Control::Ping(_) | Control::Pong(_) => {
            Ok(())
        }
        _ => check_bridge(control),
    }
}

/// Checks fields of bodies on bridges.
fn check_bridge(control: &Control) -> Checked {
    match control {
        Control::BridgeHello(body) => {
            check_versions(&body.versions)?;
            at_most("fabric", body.fabric.len(), LABEL_BYTES_MAX)?;
            at_most("node", body.node.len(), NODE_ID_BYTES_MAX)?;
            at_most("edge", body.edge.len(), LABEL_BYTES_MAX)?;
            check_max_payload(body.max_payload)?;
            ensure("tenant_id_form", body.tenant_id_form <= BINARY_CODE_MAX)
        }
        Control::BridgeError(body) => check_reason(&body.code, &body.text),
        Control::AllowedSet(AllowedSet { macs, .. }) | Control::AllowedUpdate(AllowedUpdate { macs, .. }) => {
            at_most("macs", macs.len(), ALLOWED_SET_MACS_MAX)
        }
        Control::AnnounceSender(body) => check_identity(&body.tenant, &body.region, &body.agent, &body.uid),
        Control::AnnounceBroker(AnnounceBroker { node, .. })
        | Control::LinkObserver(LinkObserver { node, .. })
        | Control::LinkHome(LinkHome { node, .. }) => at_most("node", node.len(), NODE_ID_BYTES_MAX),
        // The inner frame is checked by its target. Brokers on the path do not decode it.
        Control::Routed(body) => at_most("body", body.body.len(), ROUTED_BYTES_MAX),
        Control::TenantAttach(TenantAttach { edge, .. })
        | Control::LinkUp(LinkUp { edge, .. })
        | Control::EdgeExclusion(EdgeExclusion { edge, .. }) => at_most("edge", edge.len(), LABEL_BYTES_MAX),
        Control::LinkSilence(super::LinkSilence { edge, by, .. })
        | Control::LinkDown(super::LinkDown { edge, by, .. }) => {
            at_most("edge", edge.len(), LABEL_BYTES_MAX)?;
            ensure("by", *by <= BINARY_CODE_MAX)
        }
        Control::LinkKey(body) => {
            at_most("node", body.node.len(), NODE_ID_BYTES_MAX)?;
            ensure("chain", (1..=CHAIN_CERTIFICATES_MAX).contains(&body.chain.len()))?;
            at_most("chain", body.chain.iter().map(Vec::len).sum(), LINK_CHAIN_BYTES_MAX)?;
            at_most("signature", body.signature.len(), LEAF_SIGNATURE_BYTES_MAX)
        }
        // A digest is either the root alone or complete, because buckets are compared by position.
        Control::LinkDigest(body) => ensure("buckets", body.buckets.is_empty() || body.buckets.len() == BUCKETS),
        Control::LineRequest(super::LineRequest { lanes }) | Control::LineGrant(super::LineGrant { lanes }) => {
            at_most("lanes", lanes.len(), glocal_core::limits::LINE_CREDITS_MAX)?;
            ensure("lanes", lanes.iter().all(|lane| lane.tenant.len() <= LABEL_BYTES_MAX))?;
            ensure("lanes", lanes.iter().all(|lane| Class::from_code(lane.class).is_some()))
        }
        Control::LinkInventory(body) => at_most("hashes", body.hashes.len(), glocal_core::limits::LINK_INVENTORY_MAX),
        Control::SectionOffer(SectionOffer { digests }) | Control::BundleGet(BundleGet { digests }) => {
            at_most("digests", digests.len(), BUNDLE_DIGESTS_MAX)
        }
        Control::BundlePart(body) => {
            let total = usize::try_from(body.total).unwrap_or(usize::MAX);
            let offset = usize::try_from(body.offset).unwrap_or(usize::MAX);
            at_most("total", total, BUNDLE_TRANSFER_BYTES_MAX)?;
            at_most("bytes", body.bytes.len(), BUNDLE_PART_BYTES_MAX)?;
            at_most("bytes", offset.saturating_add(body.bytes.len()), total)
        }
        _ => check_lane(control),
    }
}

/// Checks fields of bodies about delivery and interest.
fn check_lane(control: &Control) -> Checked {
    match control {
        Control::Delivered(Delivered { class, .. }) | Control::Overflowed(Overflowed { class, .. }) => {
            check_reliable_class(*class)
        }
        Control::LossQuery(LossQuery { class, .. }) | Control::LossReport(LossReport { class, .. }) => {
            check_unacknowledged_class(*class)
        }
        Control::Unserved(body) => {
            check_unacknowledged_class(body.class)?;
            at_most("groups", body.groups.len(), UNSERVED_GROUPS_MAX)?;
            at_most("groups", body.groups.iter().map(String::len).max().unwrap_or(0), QUEUE_GROUP_BYTES_MAX)
        }
        Control::Unsendable(body) => {
            check_reliable_class(body.class)?;
            at_most("target", body.target.len(), NODE_ID_BYTES_MAX)
        }
        Control::Memberless(body) => {
            check_reliable_class(body.class)?;
            ensure("group", (1..=QUEUE_GROUP_BYTES_MAX).contains(&body.group.len()))
        }
        Control::Undelivered(body) => {
            at_most("inbox", body.inbox.len(), RAW_BYTES_MAX)?;
            at_most("reply", body.reply.len(), RAW_BYTES_MAX)
        }
        Control::InterestPull(body) => ensure("stream", body.stream > 0),
        Control::InterestUpdate(body) => {
            ensure("start", body.start <= INTEREST_START_MAX)?;
            for change in &body.changes {
                at_most("filter", change.filter.len(), RAW_BYTES_MAX)?;
                ensure("classes", ClassSet::from_bits(change.classes).is_some())?;
                at_most("queue", length(&change.queue), QUEUE_GROUP_BYTES_MAX)?;
            }
            Ok(())
        }
        // Every value of the remaining bodies is valid.
        _ => Ok(()),
    }
}

fn check_versions(versions: &[u16]) -> Checked {
    ensure("versions", (1..=HELLO_VERSIONS_MAX).contains(&versions.len()))
}

fn check_max_payload(bytes: u32) -> Checked {
    ensure("max_payload", bytes <= MAX_PAYLOAD_BYTES_CEILING)
}

fn check_identity(tenant: &str, region: &Option<String>, agent: &Option<String>, uid: &str) -> Checked {
    at_most("tenant", tenant.len(), LABEL_BYTES_MAX)?;
    at_most("region", length(region), LABEL_BYTES_MAX)?;
    at_most("agent", length(agent), LABEL_BYTES_MAX)?;
    at_most("uid", uid.len(), UID_BYTES_MAX)
}

fn check_reason(code: &str, text: &str) -> Checked {
    at_most("code", code.len(), CODE_BYTES_MAX)?;
    at_most("text", text.len(), TEXT_BYTES_MAX)
}

fn check_reliable_class(class: u8) -> Checked {
    ensure("class", Class::from_code(class).is_some_and(Class::is_reliable))
}

fn check_unacknowledged_class(class: u8) -> Checked {
    ensure("class", Class::from_code(class).is_some_and(|class| !class.is_reliable()))
}
