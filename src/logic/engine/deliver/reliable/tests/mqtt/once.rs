//! Repeats at a broker with a session store. Each receiver gets the message once, whichever of them the first attempt
//! has reached.

use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{self, Interest, Publish, StoredReceivers};

use super::stored::with_sessions;
use super::*;
use crate::session::mqtt::DisconnectKind;

const KEPT_V3: Hello<'_> = Hello { is_clean: false, ..V3 };
const KEPT_V5: Hello<'_> = Hello { is_clean: false, properties: b"\x11\0\0\x01\0", ..V5 };
const UNAVAILABLE: &[u8] = br#"{"error":{"code":503,"err_code":10008,"description":"unavailable"}}"#;
const EVERYWHERE: Interest = Interest::HERE.with(Interest::PEER).with(Interest::PERSISTENT_AT_PEER);

/// Site with subscribers of `s/#` of every kind.
struct Plant {
    line: Line,
    site: Port,
    /// Stored sessions at the site and at another store. They must get no live copy.
    stored: [Device; 2],
    /// Clean session at the site, and one at the other broker that takes only live copies.
    live: [Device; 2],
}

fn publish_of(request: &Request) -> Option<&Publish> {
    if let Some(stored::Request::Publish(publish)) = request.mqtt.as_deref() { Some(publish) } else { None }
}

fn answer_of(qos: u8, id: u16) -> String {
    format!("{} #{id}", if qos == 1 { "PUBACK" } else { "PUBREC" })
}

impl Plant {
    fn new() -> Self {
        let (mut line, _home, site) = with_sessions(EVERYWHERE);
        let (near, _) = line.attached(Hello { id: "stored", ..KEPT_V3 }, Some("s/#"));
        let (clean, _) = line.attached(Hello { id: "clean", ..V3 }, Some("s/#"));
        let [far, plain] = ["far", "plain"].map(|id| line.device(B, Hello { id, ..V3 }, &[("s/#", 2)]));
        far.session.handle().unwrap().set_receiver_group(StoredReceivers::Persistent);
        plain.session.handle().unwrap().set_receiver_group(StoredReceivers::None);
        Self { line, site, stored: [near, far], live: [clean, plain] }
    }

    fn connect(&mut self, hello: Hello<'_>) -> Device {
        self.line.attached(hello, None).0
    }

    /// Returns a device whose broker knows the subscribers.
    fn publisher(&mut self, hello: Hello<'_>) -> Device {
        let mut device = self.connect(hello);
        device.publish(&mut self.line.nodes[A], "other=", 0, 0);
        self.line.carry();
        device
    }

    /// Returns the copies for the site's stream, and those for its session store.
    fn copies(&self) -> (Vec<Request>, Vec<Request>) {
        let requests = self.line.requests_at(A).into_iter();
        let copies = requests.filter(|request| request.mqtt.is_none() || publish_of(request).is_some());
        copies.partition(|request| request.mqtt.is_none())
    }

    fn answer(&mut self, requests: Vec<Request>, is_taken: bool) {
        for request in requests {
            match (is_taken, &request.mqtt) {
                (true, Some(_)) => self.line.confirm_queued(A, &request),
                (true, None) => self.line.answer(A, &mut self.site, request, STORED),
                (false, _) => self.line.answer(A, &mut self.site, request, UNAVAILABLE),
            }
        }
    }

    /// Returns the numbers of live copies that the stored and the other subscribers have got.
    fn live_copies(&mut self) -> [[usize; 2]; 2] {
        self.line.carry();
        let nodes = &mut self.line.nodes;
        [&mut self.stored, &mut self.live]
            .map(|[near, far]| [near.read(&mut nodes[A]).len(), far.read(&mut nodes[B]).len()])
    }
}

#[test]
fn a_repeat_whose_live_copy_has_waited_for_a_cut_link_reaches_no_stored_session() {
    let message = format!("s/a={}", "x".repeat(6000));
    let cases = [KEPT_V3, KEPT_V5].into_iter().flat_map(|hello| [(hello, 1), (hello, 2)]);
    for ((hello, qos), is_commit_late) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let mut plant = Plant::new();
        let mut device = plant.publisher(hello);
        // Nothing is carried, so the window to the other broker fills.
        let mut id = 0;
        let mut last = loop {
            id += 1;
            let answers = device.publish(&mut plant.line.nodes[A], &message, qos, id);
            let (_, queued) = plant.copies();
            assert_eq!((answers.len(), queued.len()), (0, 1));
            if plant.live[0].read(&mut plant.line.nodes[A]).is_empty() {
                break queued;
            }
            plant.answer(queued, true);
            assert_eq!(device.read(&mut plant.line.nodes[A]), [answer_of(qos, id)]);
        };

        for _ in 0..2 {
            if !is_commit_late {
                plant.answer(std::mem::take(&mut last), true);
            }
            device.part(&mut plant.line.nodes[A], DisconnectKind::Lost);
            device = plant.connect(hello);
            assert_eq!(device.repeat(&mut plant.line.nodes[A], &message, qos, id), NONE);
            plant.answer(std::mem::take(&mut last), true);
            assert_eq!((device.read(&mut plant.line.nodes[A]), plant.copies().1.len()), (vec![], 0));
        }
        plant.line.now = plant.line.now.plus_millis(RELIABLE_WAIT_MS_MAX);
        plant.line.nodes[A].now = plant.line.now;
        assert_eq!(
            (device.read(&mut plant.line.nodes[A]), &device.end),
            (vec![], &None),
            "a begun message is not refused"
        );

        assert_eq!(plant.line.got(&mut device), [answer_of(qos, id)]);
        assert_eq!(plant.live_copies(), [[0, 0], [1, id.into()]], "{} {qos} {is_commit_late}", hello.level);
    }
}

#[test]
fn a_repeat_goes_only_to_the_stores_that_have_refused_in_whichever_order_they_answer() {
    let clients = [V3, KEPT_V3, KEPT_V5].into_iter().flat_map(|hello| [(hello, 1), (hello, 2)]);
    for ((hello, qos), bits) in clients.flat_map(|client| (0..16).map(move |bits| (client, bits))) {
        let [is_stored, is_queued, is_stream_first, is_retained] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
        if hello.is_clean && is_stored && is_queued {
            continue;
        }
        let message = if is_retained { "!s/a=1" } else { "s/a=1" };
        let mut plant = Plant::new();
        plant.line.store(A, &mut plant.site, Some("s.>"));
        let mut device = plant.publisher(hello);
        device.publish(&mut plant.line.nodes[A], message, qos, 1);
        let (stream, queues) = plant.copies();
        if !hello.is_clean {
            device.part(&mut plant.line.nodes[A], DisconnectKind::Lost);
        }
        let mut answers = [(stream, is_stored), (queues, is_queued)];
        answers.rotate_left(is_stream_first.into());
        for (requests, is_taken) in answers {
            plant.answer(requests, is_taken);
            assert_eq!(plant.line.got(&mut device), NONE);
        }

        device = plant.connect(hello);
        let mut got = device.repeat(&mut plant.line.nodes[A], message, qos, 1);
        let (stream, queues) = plant.copies();
        let case = format!("{} {} {qos} {bits}", hello.level, hello.is_clean);
        assert_eq!([stream.is_empty(), queues.is_empty()], [is_stored, is_queued], "{case}");
        plant.answer([stream, queues].into_iter().flatten().collect(), true);
        got.extend(plant.line.got(&mut device));
        assert_eq!(got, [answer_of(qos, 1)], "{case}");
        assert_eq!(plant.live_copies(), [[0, 0], [(!is_retained).into(), 1]], "{case}");
    }
}

#[test]
fn the_store_queues_a_repeat_for_the_sessions_that_have_ignored_its_live_copy() {
    // Behind a retained message, clean sessions get a message from the store, too.
    for follows_at_first in [true, false] {
        let mut plant = Plant::new();
        let mut device = plant.publisher(KEPT_V3);
        let attempt = |plant: &mut Plant, device: &mut Device, follows: bool| {
            if follows {
                device.publish(&mut plant.line.nodes[A], "!s/state=", 0, 0);
            }
            device.repeat(&mut plant.line.nodes[A], "s/a=1", 2, 1);
            let (_, mut queued) = plant.copies();
            let last = queued.split_off(queued.len() - 1);
            let Publish { here, elsewhere, message, .. } = publish_of(&last[0]).unwrap().clone();
            plant.answer(queued, true);
            plant.answer(last, false);
            plant.line.got(device);
            *device = plant.connect(KEPT_V3);
            (here, elsewhere, Message::decode(&message).unwrap().id)
        };
        let first = attempt(&mut plant, &mut device, follows_at_first);
        assert_eq!(first.0, if follows_at_first { StoredReceivers::All } else { StoredReceivers::Persistent });
        assert_eq!(attempt(&mut plant, &mut device, !follows_at_first), first);
    }
}

#[test]
fn the_store_learns_the_flag_and_the_contents_of_each_publish_with_an_open_id() {
    let mut plant = Plant::new();
    let mut device = plant.publisher(KEPT_V5);
    let node = &mut plant.line.nodes[A];
    device.publish(node, "s/a=1", 2, 1);
    device.repeat(node, "s/a=1", 2, 2);
    device.repeat(node, "s/a=2", 2, 1);
    let (_, queued) = plant.copies();
    let [first, equal, other] = [0, 1, 2].map(|at| publish_of(&queued[at]).unwrap().packet_id.unwrap());
    assert_eq!([first, equal, other].map(|open| (open.id, open.is_duplicate)), [(1, false), (2, true), (1, true)]);
    assert!(first.fingerprint == equal.fingerprint && first.fingerprint != other.fingerprint);
}

#[test]
fn a_message_that_differs_only_in_its_middle_is_no_repeat() {
    let [old, new] = ["1", "2"].map(|middle| format!("x/y={0}{middle}{0}", "x".repeat(1000)));
    for (hello, qos) in [(V3, 1), (V3, 2), (KEPT_V3, 1), (KEPT_V3, 2)] {
        let (mut line, mut home) = Line::homed();
        let mut watcher = line.device(A, V5, &[("x/y", 0x20)]);
        let mut device = line.device(A, hello, &[]);
        device.publish(&mut line.nodes[A], &old, qos, 1);
        let request = line.request_at(B);
        line.answer(B, &mut home, request, FULL);
        line.got(&mut device);
        Device::open(&mut line.nodes[A], hello).repeat(&mut line.nodes[A], &new, qos, 1);
        assert_eq!(line.got(&mut watcher), [old.as_str(), &new]);
    }
}
