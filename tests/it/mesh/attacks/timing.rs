//! Response times for names of other tenants, which must not reveal whether a tenant exists (attack 6).
//!
//! tier: complete

use std::time::Instant;

use glocal_core::name::Class;
use glocal_wire::control::{Control, Ping};

use crate::support::fabric::Fabric;
use crate::support::node::{Local, Mode, REGION_A};
use crate::support::peer::{NATIVE, Peer, tls_of};

/// Tries of one kind of name in the ordinary tests.
const TRIES: usize = 2_000;
/// Difference in standard errors above which two means differ. It happens by chance once in 150,000 tests.
const DIFFERS: f64 = 4.5;

/// Number, mean and sum of squared deviations, by Welford's algorithm.
#[derive(Debug, Default)]
struct Sample {
    count: f64,
    mean: f64,
    squares: f64,
}

impl Sample {
    fn add(&mut self, value: f64) {
        self.count += 1.0;
        let difference = value - self.mean;
        self.mean += difference / self.count;
        self.squares += difference * (value - self.mean);
    }

    /// Returns the squared standard error of the mean.
    fn error(&self) -> f64 {
        self.squares / (self.count - 1.0) / self.count
    }
}

/// Returns the statistic of Welch's t-test.
fn welch(a: &Sample, b: &Sample) -> f64 {
    (a.mean - b.mean) / (a.error() + b.error()).sqrt()
}

#[test]
fn welch_finds_a_difference_and_only_that() {
    let sample = |shift: f64| {
        let mut sample = Sample::default();
        (0..1000).for_each(|n| sample.add(f64::from(n * 7919 % 1000) / 1000.0 + shift));
        sample
    };
    assert!(welch(&sample(0.0), &sample(0.0)).abs() < 0.001);
    // The standard error of each mean is 0.289 / √1000.
    assert!((welch(&sample(0.1), &sample(0.0)) - 7.74).abs() < 0.01);
}

/// Returns the time in microseconds until the refusal of a publish has arrived.
async fn refusal(peer: &mut Peer, name: &str, token: u64) -> f64 {
    let began = Instant::now();
    peer.publish(Class::Live, name.as_bytes(), b"", b"x").await;
    assert!(matches!(peer.control().await, Control::Denied(_)), "{name}");
    let micros = began.elapsed().as_secs_f64() * 1e6;
    // The broker is idle again before the next try.
    peer.send(Ping { token }).await.unwrap();
    assert!(matches!(peer.control().await, Control::Pong(_)));
    micros
}

#[tokio::test(flavor = "multi_thread")]
async fn names_of_others_take_as_long_as_missing_ones() {
    let tries = std::env::var("GLOCAL_TIMING_TRIES").map_or(TRIES, |text| text.parse().unwrap());
    let fabric = Fabric::new();
    for (mode, names) in [
        (Mode::Namespaced, ["T.tenantB.live.orders", "T.tenantX.live.orders"]),
        (Mode::Flat, ["tenantB.orders", "tenantX.orders"]),
    ] {
        let node = Local::start_in(mode, &fabric, REGION_A).await;
        let bob = fabric.client(node.at(), "bob").await;
        let _orders = bob.subscribe("T.tenantB.live.orders", None).await.unwrap();
        let tls = tls_of(&fabric, Some(&fabric.agent("alice")), NATIVE);
        let mut alice = Peer::tcp(node.at().native_tcp, tls).await.unwrap();
        alice.hello().await.unwrap();
        let mut samples = [Sample::default(), Sample::default()];
        let mut random = 0x2545_f491_4f6c_dd1du64;
        for token in 0..tries as u64 {
            // Xorshift: the order must not repeat.
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let first = usize::from(random & 1 == 1);
            for kind in [first, 1 - first] {
                let micros = refusal(&mut alice, names[kind], token).await;
                samples[kind].add(micros);
            }
        }
        let t = welch(&samples[0], &samples[1]);
        println!("{mode:?}: {:.2} µs, {:.2} µs, t = {t:.2}", samples[0].mean, samples[1].mean);
        assert!(t.abs() < DIFFERS, "{mode:?}: {samples:?} differ with t = {t:.2}");
        node.0.leave().await;
    }
}
