//! Checks the five guarantees of stored sessions against what the devices have published and received.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::time::Time;
use glocal_wire::mqtt::Qos;

use super::device::Device;
use crate::oracle::{Violation, ensure};

/// Time by which a delivery may be late, in milliseconds. MQTT counts whole seconds.
const EXPIRY_MARGIN_MS: u64 = 1_000;

/// Filter of the workers.
pub(super) const SHARE: &str = "$share/crew/job/#";

/// Numbers of a device and of its message.
type MessageId = (usize, usize);

#[derive(Clone, Copy, Debug)]
pub(super) struct Published {
    pub(super) topic: &'static str,
    pub(super) qos: Qos,
    pub(super) is_retained: bool,
    pub(super) expiry_seconds: Option<u32>,
    pub(super) sent_at: Time,
    pub(super) fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Open,
    Acknowledged(Time),
    /// A reason code has refused the message. Subscribers may still get it.
    Refused,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) message: MessageId,
    pub(super) qos: Qos,
    /// True if the delivery has the retain flag, as the current value of its topic.
    pub(super) is_value: bool,
    /// True if it has the DUP flag, and the device has had this value before.
    pub(super) is_repeated_value: bool,
    pub(super) at: Time,
}

/// Checks the first four guarantees for one subscriber. Returns the number of messages that it was owed.
pub(super) fn check_messages(devices: &[Device], subscriber: &Device) -> Result<usize, Violation> {
    let Some(((filter, _), known_since)) = subscriber.subscription.zip(subscriber.known_since) else { return Ok(0) };
    if filter == SHARE {
        return Ok(0);
    }
    let name = subscriber.number;
    let mut arrived = BTreeSet::new();
    let mut latest = BTreeMap::new();
    for delivery @ Delivery { message: id @ (publisher, number), .. } in subscriber.received.iter().copied() {
        let message = devices[publisher].published[number];
        let Fate::Acknowledged(acknowledged_at) = message.fate else { continue };
        if delivery.is_value || message.sent_at < known_since {
            continue;
        }
        if arrived.insert(id) {
            let earlier = latest.get(&publisher).copied();
            latest.insert(publisher, number.max(earlier.unwrap_or(0)));
            // If the first copy of a message has expired, the publisher's retransmission is the first that arrives.
            let is_in_order = earlier < Some(number) || message.expiry_seconds.is_some();
            ensure!(is_in_order, "device {name} gets {id:?} after {earlier:?}: {message:?}");
        } else {
            ensure!(delivery.qos != Qos::Two, "device {name} gets {id:?} twice: {message:?}");
        }
        if let Some(seconds) = message.expiry_seconds {
            let expires_at = acknowledged_at.plus_millis(u64::from(seconds) * 1_000 + EXPIRY_MARGIN_MS);
            ensure!(delivery.at <= expires_at, "device {name} gets an expired message: {delivery:?} of {message:?}");
        }
    }

    let owed: Vec<_> = all_messages(devices).filter(|(_, message)| is_owed(message, filter, known_since)).collect();
    for (id, message) in &owed {
        ensure!(arrived.contains(id), "device {name} misses {id:?}: {message:?}");
    }
    Ok(owed.len())
}

/// Checks that each acknowledged job has reached a worker, and only one if it was delivered with QoS 2.
pub(super) fn check_jobs(devices: &[Device]) -> Result<(), Violation> {
    let workers = devices.iter().filter(|device| device.subscription.is_some_and(|(filter, _)| filter == SHARE));
    let Some(known_since) = workers.clone().filter_map(|worker| worker.known_since).max() else { return Ok(()) };
    let mut deliveries: BTreeMap<MessageId, Vec<Qos>> = BTreeMap::new();
    for delivery in workers.flat_map(|worker| &worker.received) {
        deliveries.entry(delivery.message).or_default().push(delivery.qos);
    }
    for (id, job) in all_messages(devices).filter(|(_, message)| is_owed(message, "job/#", known_since)) {
        let got = deliveries.get(&id).map_or(&[][..], Vec::as_slice);
        ensure!(!got.is_empty(), "no worker gets {id:?}: {job:?}");
        ensure!(got.len() == 1 || got.contains(&Qos::One), "the workers get {id:?} twice: {job:?}");
    }
    Ok(())
}

fn is_owed(message: &Published, filter: &str, known_since: Time) -> bool {
    matches!(message.fate, Fate::Acknowledged(_))
        && message.expiry_seconds.is_none()
        && message.sent_at >= known_since
        && matches(filter, message.topic)
}

/// Checks that all subscribers have ended up with the same retained values, and that no later message of a value's
/// publisher was acknowledged. `reference` has subscribed to all topics at the end.
pub(super) fn check_values(devices: &[Device], reference: &Device) -> Result<(), Violation> {
    let values = values_of(devices, reference);
    for ((publisher, number), message) in all_messages(devices) {
        if message.is_retained && matches!(message.fate, Fate::Acknowledged(_)) {
            let value = values.get(message.topic);
            let is_outdated = value.is_none_or(|value| value.0 == publisher && value.1 < number);
            ensure!(!is_outdated, "{value:?} is retained in place of {:?}: {message:?}", (publisher, number));
        }
    }
    for device in devices {
        let Some((filter, _)) = device.subscription else { continue };
        let own = values_of(devices, device);
        for (topic, value) in values.iter().filter(|(topic, _)| matches(filter, topic)) {
            let last = own.get(topic);
            // A refused message can reach subscribers without being retained.
            let is_refused = last.is_some_and(|last| devices[last.0].published[last.1].fate == Fate::Refused);
            // A publisher's retransmission with QoS 1 makes its message the topic's value again.
            let mut received = device.received.iter().map(|delivery| delivery.message);
            let is_repeated = received.rfind(|id| devices[id.0].published[id.1].topic == *topic) == Some(*value);
            ensure!(
                is_refused || is_repeated || last == Some(value),
                "device {} has {last:?} for {topic}, not {value:?}",
                device.number
            );
        }
    }
    Ok(())
}

/// Returns the last retained message that a device has received for each topic. Duplicates do not count: MQTT lets a
/// retransmission with QoS 1 follow a later message with QoS 2, which the device does not get again.
fn values_of(devices: &[Device], device: &Device) -> BTreeMap<&'static str, MessageId> {
    let mut seen = BTreeSet::new();
    let news = device
        .received
        .iter()
        .filter(|delivery| seen.insert(delivery.message) || (delivery.is_value && !delivery.is_repeated_value));
    let messages = news.map(|Delivery { message: id, .. }| (*id, devices[id.0].published[id.1]));
    messages.filter(|(_, message)| message.is_retained).map(|(id, message)| (message.topic, id)).collect()
}

fn all_messages(devices: &[Device]) -> impl Iterator<Item = (MessageId, Published)> {
    let of_device = |(publisher, device): (usize, &Device)| {
        device.published.clone().into_iter().enumerate().map(move |(number, message)| ((publisher, number), message))
    };
    devices.iter().enumerate().flat_map(of_device)
}

/// Matches a filter whose only wildcard is a last `#`.
fn matches(filter: &str, topic: &str) -> bool {
    filter.strip_suffix('#').map_or(filter == topic, |prefix| topic.starts_with(prefix))
}
