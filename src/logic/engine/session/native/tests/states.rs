//! All control and data frames, before and after the handshake (attacks 3, 18; RB-19).

use super::*;

/// Names of all frames of the protocol, with their bytes as hexadecimal digits.
const FRAMES: &str = include_str!("../../../../wire/golden/v1.txt");

/// Returns the frames with names that begin with `prefix`.
fn samples(prefix: &str) -> Vec<(&'static str, Vec<u8>)> {
    let lines = FRAMES.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| name.starts_with(prefix));
    lines.map(|(name, digits)| (name, glocal_core::text::parse_hex(digits).unwrap())).collect()
}

/// Returns one or more frames of every control kind.
fn every_control() -> Vec<Control> {
    let frames = samples("control-").into_iter().flat_map(|(_, bytes)| parse(&bytes));
    let all: Vec<_> = frames
        .map(|frame| match frame {
            Got::Control(control) => control,
            Got::Message { .. } => panic!("{frame:?}"),
        })
        .collect();
    let mut kinds: Vec<u8> = all.iter().map(Control::kind).collect();
    kinds.dedup();
    assert_eq!(kinds, Control::KINDS, "every kind, in order");
    all
}

/// Feeds one frame to a session and asserts that the session ends without any effect.
fn refused(node: &Node, client: &mut Client, bytes: &[u8], what: &str) {
    let mut effects = Effects::default();
    let state = || (node.counted("tenantA"), node.counted("tenantB"), node.driver.control().subscription_count());
    let before = state();
    let end = client.session.on_bytes(bytes, NOW, &mut effects);
    assert!(end.is_err(), "{what}: {end:?}");
    assert!(effects.commands.is_empty() && effects.batch.is_empty() && effects.replies.is_empty(), "{what}");
    assert!(effects.denials.is_empty() && effects.allowances.is_empty(), "{what}");
    assert_eq!(before, state(), "{what}");
    let mut out = BytesMut::new();
    client.session.write_error(&end.unwrap_err(), &mut out);
    assert!(matches!(&parse(&out)[..], [Got::Control(Control::Error(_))]), "{what}");
}

#[test]
fn before_hello_everything_but_a_hello_ends_the_session() {
    let node = Node::new(1);
    for control in every_control() {
        let mut client = node.connect("tenantA", "a", Role::Tenant);
        if matches!(control, Control::Hello(_)) {
            continue;
        }
        refused(&node, &mut client, &encode(&control), control.name());
        assert!(client.session.handle().is_none());
    }
    for (name, frame) in samples("data-") {
        refused(&node, &mut node.connect("tenantA", "a", Role::Tenant), &frame, name);
    }
    for kind in [0x00, 0x0e, 0x16, 0x1f, 0x20, 0x3f, 0x43, 0xff] {
        let frame = [4, 0, 0, 0, kind, 0, 0, 0];
        refused(&node, &mut node.connect("tenantA", "a", Role::Tenant), &frame, &format!("kind {kind:#x}"));
    }
}

#[test]
fn after_hello_only_a_clients_frames_are_taken() {
    let mut node = Node::new(1);
    for control in every_control() {
        let mut client = node.client("tenantA", "a");
        match control {
            Control::Subscribe(_) | Control::Unsubscribe(_) | Control::Ping(_) | Control::Pong(_) => {
                client.feed(&mut node, &encode(&control)).unwrap();
            }
            // A second `Hello` has no effect either.
            other => refused(&node, &mut client, &encode(&other), other.name()),
        }
    }
    for (name, frame) in [samples("data-deliver"), samples("data-relay")].concat() {
        let mut client = node.client("tenantA", "a");
        refused(&node, &mut client, &frame, name);
    }
    let mut client = node.client("tenantA", "a");
    let skipped = client.send(&mut node, &[4, 0, 0, 0, 0x3e, 0, 0, 0]);
    assert!(skipped.is_empty(), "kinds of a later release are passed over");
    for kind in [0x00, 0x0e, 0x16, 0x1e, 0x43, 0xff] {
        let mut client = node.client("tenantA", "a");
        let frame = [16, 0, 0, 0, kind, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        refused(&node, &mut client, &frame, &format!("kind {kind:#x}"));
    }
}

#[test]
fn nothing_big_is_believed_before_hello() {
    let node = Node::new(1);
    for len in [u32::MAX, 1 << 31, 16 << 20, 5 << 10] {
        let mut frame = encode(&hello(true));
        frame[..4].copy_from_slice(&len.to_le_bytes());
        refused(&node, &mut node.connect("tenantA", "a", Role::Tenant), &frame, &format!("length {len}"));
    }
    let mut client = node.connect("tenantA", "a", Role::Tenant);
    let whole = encode(&hello(true));
    let mut effects = Effects::default();
    for end in 0..whole.len() {
        assert_eq!(client.session.on_bytes(&whole[..end], NOW, &mut effects), Ok(0), "{end} bytes are no frame yet");
    }
    assert_eq!(client.session.on_bytes(&whole, NOW, &mut effects), Ok(whole.len()));
}

#[test]
fn hellos_without_a_common_version_or_tenant_end_the_session() {
    let node = Node::new(1);
    let hello = Hello { versions: vec![99], features: 0, client: String::new(), default_class: 0, echo: true };
    let mut client = node.connect("tenantA", "a", Role::Tenant);
    let end = client.session.on_bytes(&encode(&hello.into()), NOW, &mut Effects::default());
    assert_eq!(end, Err(SessionEnd::Version));
    let mut client = node.connect("nobody", "a", Role::Tenant);
    let end = client.session.on_bytes(&encode(&super::hello(true)), NOW, &mut Effects::default());
    assert_eq!(end, Err(SessionEnd::UnknownTenant));
}

#[test]
fn a_welcome_contains_the_certificates_identity() {
    let mut node = Node::new(1);
    let mut client = node.connect("tenantA", "alice", Role::Tenant);
    let got = client.say(&mut node, hello(true));
    let [Got::Control(Control::Welcome(welcome))] = &got[..] else { panic!("{got:?}") };
    assert_eq!((welcome.tenant.as_str(), welcome.role.as_str()), ("tenantA", "TENANT"));
    assert_eq!(welcome.inbox, "_INBOX.000000000000abcd.");
    let mut owner = node.connect("private", "alice", Role::Tenant);
    let got = owner.say(&mut node, hello(true));
    let [Got::Control(Control::Welcome(welcome))] = &got[..] else { panic!("{got:?}") };
    assert_eq!(welcome.inbox, "_INBOX.region-a.alice.");
}
