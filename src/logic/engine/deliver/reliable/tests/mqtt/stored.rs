//! Publishers at a site with a session store.

use glocal_core::access::identity::Credential;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{self, Event, Interest, Opened, StoreState};
use glocal_core::name::RawFilter;
use glocal_core::queue::notes::Note;
use glocal_core::time::UnixTime;

use super::*;
use crate::deliver::reliable::tests::request::unanswered;
use crate::limits::{MQTT_QUEUED_ACK_MS_MAX, MQTT_TIMEOUT_MS_MAX};

/// Returns brokers whose site has stored sessions with this interest in `s.>`, and the ports of the home and the site.
pub(super) fn with_sessions(interest: Interest) -> (Line, Port, Port) {
    let (mut line, home, mut site) = Line::with_site(Some("streamed"));
    let node = &mut line.nodes[A];
    let mut commands = Vec::new();
    site.set_interest(&node.shared, RawFilter::parse(b"s.>").unwrap(), interest, &mut commands);
    for command in commands {
        node.driver.apply(command);
    }
    node.driver.commit(line.now);
    node.tenant("tenantA").set_session_store(StoreState::Open);
    (line, home, site)
}

/// Returns the publishes that the session store of the site has got.
fn queued(line: &Line) -> Vec<Request> {
    let is_publish = |request: &Request| matches!(request.mqtt.as_deref(), Some(stored::Request::Publish(_)));
    line.requests_at(A).into_iter().filter(is_publish).collect()
}

/// Passes an event of the session store to a device.
pub(super) fn tell(device: &Device, attempt: u32, event: Event) {
    device.session.handle().unwrap().push_note(Note::Store(attempt, event));
}

impl Line {
    /// Connects a device at the site, and answers for its session store. Returns it with the number of its attachment.
    pub(super) fn attached(&mut self, hello: Hello<'_>, filter: Option<&str>) -> (Device, u32) {
        let mut device = Device::open(&mut self.nodes[A], hello);
        if let Some(filter) = filter {
            device.subscribe(&mut self.nodes[A], filter, 2, b"");
        }
        let mut attempt = 0;
        for _ in 0..2 {
            for request in self.requests_at(A) {
                match request.mqtt.as_deref() {
                    Some(stored::Request::Open(attachment, open)) => {
                        attempt = attachment.attempt;
                        let opened =
                            Opened { is_present: true, is_persistent: open.expiry_seconds > 0, ..Opened::default() };
                        tell(&device, attempt, Event::Opened(Box::new(opened)));
                    }
                    Some(stored::Request::Subscribe(..)) => tell(&device, attempt, Event::Subscribed(Vec::new())),
                    _ => {}
                }
            }
            device.read(&mut self.nodes[A]);
        }
        assert!(device.session.is_connected());
        (device, attempt)
    }
}

#[test]
fn an_order_from_another_broker_is_queued_with_the_certificate_of_its_author() {
    let (mut line, _home, _site) = with_sessions(Interest::HERE);
    let mut far = line.client(B, "far");
    far.send(&mut line.nodes[B], &publish(Some(Class::Live), None, "other", "", b"first"));
    line.carry();
    far.send(&mut line.nodes[B], &publish(Some(Class::Ctrl), None, "s.a", "", b"order"));
    line.carry();
    let [request] = queued(&line).try_into().unwrap();
    let Some(stored::Request::Publish(publish)) = request.mqtt.as_deref() else { unreachable!() };
    let author = Credential::decode(Message::decode(&publish.message).unwrap().author, UnixTime(99)).unwrap();
    assert_eq!((author.leaf.serial, author.leaf.not_before), (vec![1], UnixTime(0)));
}

#[test]
fn a_native_publish_is_acknowledged_after_the_commit_of_its_entries_also_in_a_cut() {
    let (mut line, _home, mut site) = with_sessions(Interest::PERSISTENT_AT_PEER);
    let mut client = line.client(A, "alice");
    line.cut_region_a();
    line.follow_for(2 * RELIABLE_GIVE_UP_MS);
    for (number, refusal, wanted) in [(1, None, vec![(1, 1)]), (2, Some(FULL), vec![])] {
        let got = client.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), Some(number), "s.a", "", b"order"));
        assert_eq!(acks(&got), []);
        let [request] = queued(&line).try_into().unwrap();
        match refusal {
            Some(refusal) => line.answer(A, &mut site, request, refusal),
            None => line.confirm_queued(A, &request),
        }
        let got = client.read();
        let is_refusal = |got: &Got| matches!(got, Got::Control(Control::Denied(denied)) if denied.id == number);
        assert_eq!((got.iter().any(is_refusal), acks(&got)), (wanted.is_empty(), wanted));
    }
}

#[test]
fn a_native_publish_that_is_queued_for_a_silent_broker_is_acknowledged_with_a_warning() {
    let (mut line, _home, _site) = with_sessions(Interest::PERSISTENT_AT_PEER);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "s.>"));
    let mut client = line.client(A, "alice");
    client.send(&mut line.nodes[A], &publish(Some(Class::Live), None, "s.a", "", b"first"));
    line.carry();
    client.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), Some(1), "s.a", "", b"order"));
    let [request] = queued(&line).try_into().unwrap();
    // The publish needs its tick even if no flow has work.
    line.nodes[A].shared.reliable.active.write().clear();
    let ticker = Ticker::asleep(&line.nodes[A]).unwrap();
    line.confirm_queued(A, &request);
    assert!(ticker.is_woken() && Ticker::asleep(&line.nodes[A]).is_none());
    assert_eq!(acks(&client.read()), []);
    let shared = &line.nodes[A].shared;
    tick(shared, line.now.plus_millis(MQTT_QUEUED_ACK_MS_MAX), &mut Batch::default());
    assert_eq!(acks(&client.read()), [(1, 1)]);
    line.carry();
    assert_eq!(acks(&client.read()), [], "the late answer of the broker is no second acknowledgement");
}

#[test]
fn a_home_that_is_silent_delays_a_local_message_only_briefly() {
    let (mut line, _home, _site) = with_sessions(Interest::HERE);
    let mut far = line.client(B, "far");
    line.say(B, &mut far, subscribe(1, "local"));
    let mut device = line.device(A, V5, &[]);
    device.publish(&mut line.nodes[A], "local=0", 0, 0);
    line.carry();

    // Nothing is carried from here on, so the home's interest stays in doubt.
    line.outdate_interest();
    assert_eq!(device.publish(&mut line.nodes[A], "local=1", 1, 1), NONE);
    assert_eq!(device.publish(&mut line.nodes[A], "x/y=2", 1, 2), NONE);
    line.nodes[A].now = line.nodes[A].now.plus_millis(MQTT_TIMEOUT_MS_MAX);
    assert_eq!(device.read(&mut line.nodes[A]), ["PUBACK #1"], "a stream of the home has the second topic");
}

#[test]
fn a_publish_names_the_oldest_one_that_is_not_queued_yet() {
    let (mut line, _home, _site) = with_sessions(Interest::HERE);
    let mut device = line.device(A, V5, &[]);
    let follows_since = |request: &Request| match request.mqtt.as_deref() {
        Some(stored::Request::Publish(publish)) => publish.follows_since,
        _ => None,
    };
    let began = line.nodes[A].now;
    device.publish(&mut line.nodes[A], "s/a=1", 1, 1);
    device.publish(&mut line.nodes[A], "s/a=2", 1, 2);
    let requests = queued(&line);
    assert_eq!(requests.iter().map(follows_since).collect::<Vec<_>>(), [None, Some(began)]);
    for request in requests {
        line.confirm_queued(A, &request);
    }
    assert_eq!(line.got(&mut device), ["PUBACK #1", "PUBACK #2"]);
    device.publish(&mut line.nodes[A], "s/a=3", 1, 3);
    assert_eq!(queued(&line).iter().map(follows_since).collect::<Vec<_>>(), [None]);
}

#[test]
fn a_subscriber_from_the_time_of_a_full_disk_must_connect_again_when_the_store_works() {
    let (mut line, _home, _site) = with_sessions(Interest::NONE);
    line.nodes[A].tenant("tenantA").set_session_store(StoreState::Degraded);
    let mut viewer = line.device(A, V5, &[("s/a", 1)]);
    let mut sensor = line.device(A, V3, &[]);
    line.nodes[A].tenant("tenantA").set_session_store(StoreState::Open);
    assert_eq!([line.got(&mut viewer), line.got(&mut sensor)].concat(), ["DISCONNECT 89"]);
}

#[test]
fn a_request_has_no_responders_only_if_no_stored_session_gets_it() {
    for interest in [Interest::HERE, Interest::PERSISTENT_AT_PEER] {
        let (mut line, _home, _site) = with_sessions(interest);
        let mut client = line.client(A, "alice");
        line.cut_region_a();
        line.follow_for(2 * RELIABLE_GIVE_UP_MS);
        for (class, is_queued) in [(Class::Live, false), (Class::Tele, false), (Class::Ctrl, true), (Class::Bulk, true)]
        {
            let mut got =
                client.send(&mut line.nodes[A], &publish(Some(class), Some(1), "s.a", "_INBOX.q.1", b"order"));
            let requests = queued(&line);
            requests.iter().for_each(|request| line.confirm_queued(A, request));
            got.extend(client.read());
            assert_eq!(
                (requests.len() == 1, unanswered(&got).is_empty()),
                (is_queued, is_queued),
                "{interest:?} {class:?}"
            );
        }
    }
}

#[test]
fn a_queued_request_outlasts_the_last_member_of_a_group() {
    let (mut line, _home, _site) = with_sessions(Interest::HERE);
    let mut client = line.client(A, "alice");
    let mut member = line.client(B, "member");
    line.say(B, &mut member, in_group(1, "s.>", "w"));
    client.send(&mut line.nodes[A], &publish(Some(Class::Live), None, "other", "", b"first"));
    line.carry();
    member.feed(&mut line.nodes[B], &encode(&Unsubscribe { sid: 1, max: None }.into())).unwrap();
    client.send(&mut line.nodes[A], &publish(Some(Class::Ctrl), Some(1), "s.a", "_INBOX.q.1", b"order"));
    line.carry();
    assert_eq!(line.drops(B, Class::Ctrl, DropReason::NoMember), 1);
    assert_eq!((queued(&line).len(), unanswered(&client.read())), (1, vec![]));
}

#[test]
fn the_retransmission_of_a_refused_value_only_retains_it_and_the_values_behind_it() {
    const SENT: [&str; 3] = ["!s/a=large", "s/b=plain", "!s/a=small"];
    for (is_clean, qos) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        let (mut line, _home, _site) = with_sessions(Interest::HERE);
        let mut spy = line.client(A, "spy");
        line.say(A, &mut spy, subscribe(1, "s.>"));
        // A device owns its parked session, so it must outlive its connection.
        let mut closed = Vec::new();
        for round in 0..3 {
            let (mut device, _) = line.attached(Hello { is_clean, ..V3 }, None);
            let send = if round == 0 { Device::publish } else { Device::repeat };
            for (id, message) in (1..).zip(SENT) {
                assert_eq!(send(&mut device, &mut line.nodes[A], message, qos, id), NONE);
            }
            let requests = queued(&line);
            assert_eq!(requests.len(), if round == 0 { 3 } else { 2 }, "{is_clean} {qos} {round}");
            for (index, request) in requests.iter().enumerate() {
                let Some(stored::Request::Publish(publish)) = request.mqtt.as_deref() else { unreachable!() };
                assert_eq!(publish.here == stored::StoredReceivers::None, round > 0);
                let is_refused = index == 0 && round < 2;
                let unretained = is_refused.then(|| Box::new(glocal_core::jetstream::ApiError::resource_limits()));
                line.nodes[A].shared.notify_publisher(request.reply.as_ref().unwrap(), Enqueued { unretained });
            }
            let answers = line.got(&mut device).len();
            assert_eq!((answers, device.end.is_some()), if round < 2 { (0, true) } else { (3, false) });
            closed.push(device);
        }
        assert_eq!(messages(&spy.read()), ["s.a=large", "s.b=plain", "s.a=small"]);
    }
}
