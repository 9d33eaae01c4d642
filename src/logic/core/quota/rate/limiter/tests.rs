use super::*;
use crate::quota::rate::RateCeilings;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000;

fn limiters(limits: RateLimits, n: usize) -> (Arc<Ingress>, Vec<RateLimiter>) {
    let ingress = Arc::new(Ingress::new(limits));
    let limiters = (0..n).map(|_| RateLimiter::new(Arc::clone(&ingress))).collect();
    (ingress, limiters)
}

fn messages(rate: u64) -> RateLimits {
    RateLimits { messages_per_s: Some(rate), ..RateLimits::NONE }
}

/// Publishes one message, and gives back unused tokens.
fn publish(limiter: &mut RateLimiter, class: Class, bytes: u64, at: u64) -> Result<(), OverLimit> {
    let result = limiter.pay(class, bytes, Time(at));
    if !matches!(result, Err(OverLimit::Wait(_))) {
        limiter.done();
    }
    limiter.refund();
    result
}

/// Returns the number of granted messages of `n`.
fn granted(limiter: &mut RateLimiter, class: Class, n: usize, at: u64) -> usize {
    (0..n).filter(|_| publish(limiter, class, 10, at).is_ok()).count()
}

#[test]
fn without_limits_everything_passes() {
    let (_, mut all) = limiters(RateLimits::NONE, 1);
    assert_eq!(granted(&mut all[0], Class::Live, 10_000, 0), 10_000);
    assert_eq!(all[0].pay(Class::Bulk, u64::MAX, Time(0)), Ok(()));
}

#[test]
fn sessions_share_their_tenants_rate_and_get_a_retry_time() {
    let (_, mut all) = limiters(messages(100), 2);
    assert_eq!(granted(&mut all[0], Class::Live, 60, 0), 60);
    assert_eq!(granted(&mut all[1], Class::Tele, 60, 0), 40);
    assert_eq!(publish(&mut all[0], Class::Live, 10, 0), Err(OverLimit::Refused(10)));
    assert_eq!(publish(&mut all[0], Class::Live, 10, 9_500), Err(OverLimit::Refused(1)), "rounded up");
    assert_eq!(publish(&mut all[0], Class::Live, 10, 10_000), Ok(()));
    assert_eq!(publish(&mut all[1], Class::Live, 10, 10_000), Err(OverLimit::Refused(10)));
}

#[test]
fn bytes_count_as_messages_do() {
    let limits = RateLimits { bytes_per_s: Some(1_000), burst_ms: 500, ..messages(1_000_000) };
    let (_, mut all) = limiters(limits, 1);
    assert_eq!(publish(&mut all[0], Class::Live, 400, 0), Ok(()));
    assert_eq!(publish(&mut all[0], Class::Live, 200, 0), Err(OverLimit::Refused(100)));
    assert_eq!(publish(&mut all[0], Class::Live, 100, 0), Ok(()), "less is there");
    assert_eq!(publish(&mut all[0], Class::Live, 5_000, 500_000), Ok(()), "more than a burst when it is full");
    assert_eq!(publish(&mut all[0], Class::Live, 1, 500_000), Err(OverLimit::Refused(4_501)), "and a debt follows");
}

#[test]
fn a_session_has_limits_of_its_own() {
    let limits = RateLimits { session_messages_per_s: Some(10), session_bytes_per_s: Some(1_000), ..messages(1_000) };
    let (_, mut all) = limiters(limits, 2);
    assert_eq!(granted(&mut all[0], Class::Live, 50, 0), 10);
    assert_eq!(publish(&mut all[0], Class::Live, 10, 0), Err(OverLimit::Refused(100)));
    assert_eq!(granted(&mut all[1], Class::Live, 50, 0), 10, "each its own");
    assert_eq!(publish(&mut all[1], Class::Live, 950, SECOND / 2), Ok(()));
    assert_eq!(publish(&mut all[1], Class::Live, 100, SECOND / 2), Err(OverLimit::Refused(50)), "bytes, too");
    let alone = RateLimits { session_messages_per_s: Some(10), ..RateLimits::NONE };
    assert_eq!(granted(&mut limiters(alone, 1).1[0], Class::Tele, 50, 0), 10, "also where the tenant has none");
}

#[test]
fn a_refusal_by_the_tenant_costs_the_session_nothing_and_the_other_way_round() {
    let limits = RateLimits { session_messages_per_s: Some(10), ..messages(10) };
    let (_, mut all) = limiters(limits, 2);
    assert_eq!(granted(&mut all[0], Class::Live, 50, 0), 10);
    assert_eq!(granted(&mut all[1], Class::Live, 50, 0), 0);
    let more = RateLimits { session_messages_per_s: Some(10), ..messages(1_000) };
    all[0].ingress.set(more);
    assert_eq!(granted(&mut all[1], Class::Live, 50, SECOND), 10, "its own bucket was left full");
    let (_, mut all) = limiters(RateLimits { session_messages_per_s: Some(1), ..messages(10) }, 10);
    all.iter_mut().for_each(|limiter| assert_eq!(granted(limiter, Class::Live, 50, 0), 1));
}

#[test]
fn a_class_takes_its_share_at_most() {
    let limits = RateLimits { live_percent: 20, ctrl_percent: 50, ..messages(100) };
    let (_, mut all) = limiters(limits, 1);
    assert_eq!(granted(&mut all[0], Class::Live, 100, 0), 20);
    assert_eq!(publish(&mut all[0], Class::Live, 10, 0), Err(OverLimit::Refused(50)));
    assert_eq!(granted(&mut all[0], Class::Ctrl, 50, 0), 50);
    assert_eq!(publish(&mut all[0], Class::Ctrl, 10, 0), Err(OverLimit::Wait(Time(20_000))));
    // The waiting message is charged already.
    assert_eq!(granted(&mut limiters(limits, 1).1[0], Class::Tele, 200, 0), 100, "others have the whole");
}

#[test]
fn reliable_messages_wait_for_an_exact_time_and_are_paid_once() {
    let (_, mut all) = limiters(messages(100), 1);
    let limiter = &mut all[0];
    // A tenth of a second of the rate is left to classes that do not wait.
    assert_eq!((0..90).filter(|_| publish(limiter, Class::Ctrl, 10, 0).is_ok()).count(), 90);
    for early in [0, 5_000, 9_999] {
        assert_eq!(publish(limiter, Class::Ctrl, 10, early), Err(OverLimit::Wait(Time(10_000))));
    }
    assert_eq!(publish(limiter, Class::Ctrl, 10, 10_000), Ok(()));
    assert_eq!(publish(limiter, Class::Bulk, 10, 10_000), Err(OverLimit::Wait(Time(20_000))));
    assert_eq!(limiter.pay(Class::Bulk, 10, Time(20_000)), Ok(()));
    assert_eq!(limiter.pay(Class::Bulk, 10, Time(20_000)), Ok(()), "the same message again: it was paid");
    limiter.done();
    assert_eq!(limiter.pay(Class::Bulk, 10, Time(20_000)), Err(OverLimit::Wait(Time(30_000))), "the next one was not");
}

#[test]
fn waiting_publishes_are_refused_after_five_seconds_and_the_next_at_once() {
    let (_, mut all) = limiters(RateLimits { bytes_per_s: Some(100), ..RateLimits::NONE }, 1);
    let limiter = &mut all[0];
    assert_eq!(publish(limiter, Class::Ctrl, 2_000, 0), Ok(()), "a debt of 19 s");
    let end = RELIABLE_WAIT_MS_MAX * 1000;
    assert_eq!(publish(limiter, Class::Ctrl, 10, 0), Err(OverLimit::Wait(Time(end))));
    assert_eq!(publish(limiter, Class::Ctrl, 10, end / 2), Err(OverLimit::Wait(Time(end))));
    assert_eq!(publish(limiter, Class::Ctrl, 10, end), Err(OverLimit::Refused(14_200)));
    assert_eq!(publish(limiter, Class::Ctrl, 10, end), Err(OverLimit::Refused(14_200)), "no second wait in vain");
    assert_eq!(
        publish(limiter, Class::Ctrl, 10, 15 * SECOND),
        Err(OverLimit::Wait(Time(19_200_000))),
        "this one is not"
    );
    assert_eq!(publish(limiter, Class::Ctrl, 10, 19_200_000), Ok(()));
}

// tier: complete
#[test]
fn waiting_sessions_get_turns_during_floods() {
    let (_, mut all) = limiters(messages(1_000), 3);
    let mut sent = 0;
    let mut due = 0;
    for at in (0..10 * SECOND).step_by(100) {
        (0..5).for_each(|_| {
            let _ = publish(&mut all[0], Class::Live, 10, at);
        });
        if at >= due {
            match publish(&mut all[1], Class::Ctrl, 10, at) {
                Ok(()) => sent += 1,
                Err(OverLimit::Wait(until)) => due = until.0,
                Err(refused) => panic!("{refused:?}"),
            }
        }
    }
    assert!(sent >= 50, "{sent} of about ten a second");
}

#[test]
fn a_trickle_passes_a_flood_of_classes_that_wait() {
    let (_, mut all) = limiters(messages(1_000), 2);
    let mut due = 0;
    let mut bulk = 0;
    for at in (0..10 * SECOND).step_by(100) {
        while at >= due {
            match publish(&mut all[0], Class::Bulk, 10, at) {
                Ok(()) => bulk += 1,
                Err(OverLimit::Wait(until)) => due = until.0,
                Err(refused) => panic!("{refused:?}"),
            }
        }
        if at % 10_000 == 0 {
            assert_eq!(publish(&mut all[1], Class::Live, 10, at), Ok(()), "at {at} µs");
        }
    }
    assert!((9_700..=10_100).contains(&bulk), "{bulk}: the flood has the rest");
}

#[test]
fn unused_tokens_and_advance_payments_are_refunded() {
    let (ingress, mut all) = limiters(messages(1_000), 3);
    assert_eq!(all[0].pay(Class::Live, 10, Time(0)), Ok(()));
    assert_eq!(all[0].leases[0], Some(Lease([Some(5), None])), "5 ms of the rate");
    assert_eq!(granted(&mut all[1], Class::Live, 2_000, 0), 994);
    drop(all.remove(0));
    assert_eq!(granted(&mut all[0], Class::Live, 2_000, 0), 5, "what a session that ends had in stock");
    assert!(matches!(publish(&mut all[1], Class::Ctrl, 10, 0), Err(OverLimit::Wait(_))));
    assert_eq!(
        publish(&mut all[0], Class::Live, 10, 1_000),
        Err(OverLimit::Refused(1)),
        "the next is for whoever waits"
    );
    drop(all.remove(1));
    assert_eq!(granted(&mut all[0], Class::Live, 10, 2_000), 2, "what it had paid in advance");
    assert_eq!(ingress.limits(), messages(1_000));
}

#[test]
fn stock_for_one_class_is_there_for_another() {
    let (_, mut all) = limiters(messages(1_000), 1);
    let limiter = &mut all[0];
    assert_eq!(granted(limiter, Class::Live, 990, 0), 990);
    for (class, n) in [(Class::Live, 1), (Class::Tele, 9)] {
        for _ in 0..n {
            assert_eq!(limiter.pay(class, 10, Time(0)), Ok(()));
            limiter.done();
        }
    }
    assert!(limiter.pay(Class::Tele, 10, Time(0)).is_err());
}

#[test]
fn limits_change_on_live_sessions_without_loss_or_gain() {
    let (ingress, mut all) = limiters(messages(100), 2);
    assert_eq!(granted(&mut all[0], Class::Live, 1_000, 0), 100);
    ingress.set(messages(1_000));
    assert_eq!(granted(&mut all[0], Class::Live, 1_000, 0), 0, "a new limit is no gift");
    assert_eq!(granted(&mut all[0], Class::Live, 1_000, 10_000), 10, "and holds from now on");
    assert!(matches!(publish(&mut all[1], Class::Ctrl, 10, 10_000), Err(OverLimit::Wait(_))));
    ingress.set(messages(10_000));
    assert_eq!(publish(&mut all[1], Class::Ctrl, 10, 10_000), Err(OverLimit::Wait(Time(110_100))), "asked again");
    ingress.set(RateLimits::NONE);
    assert_eq!(publish(&mut all[1], Class::Ctrl, 10, 10_000), Ok(()));
    assert_eq!(granted(&mut all[0], Class::Live, 5_000, 10_000), 5_000);
    ingress.set(messages(10).within(&RateCeilings { tenant_messages_per_s: Some(5), ..RateCeilings::default() }));
    assert_eq!(granted(&mut all[0], Class::Live, 100, 10_000), 5);
    // Earned tokens stay, as far as they fit.
    let (ingress, mut all) = limiters(messages(100), 1);
    assert_eq!(granted(&mut all[0], Class::Live, 40, 0), 40);
    ingress.set(messages(50));
    assert_eq!(granted(&mut all[0], Class::Live, 100, 0), 50);
    let own = |rate| RateLimits { session_messages_per_s: Some(rate), ..RateLimits::NONE };
    let (ingress, mut all) = limiters(own(100), 1);
    assert_eq!(granted(&mut all[0], Class::Live, 40, 0), 40);
    ingress.set(own(1_000));
    assert_eq!(granted(&mut all[0], Class::Live, 100, 0), 60);
}

/// Steps of sessions: the session, its class, the size of its message, and the time since the last step.
fn steps() -> impl Strategy<Value = Vec<(usize, u8, u64, u64)>> {
    prop::collection::vec((0usize..4, 0u8..4, 0u64..400, 0u64..3_000), 50..600)
}

proptest! {
    /// For any steps, no period has more messages or bytes than its rate and one burst, and a waiting session is
    /// granted its request at the given time.
    #[test]
    fn no_window_has_more_than_rate_and_burst(
        steps in steps(),
        rate in 20u64..5_000,
        bytes_rate in 2_000u64..500_000,
        live_percent in 1u8..=100,
    ) {
        let limits = RateLimits {
            messages_per_s: Some(rate),
            bytes_per_s: Some(bytes_rate),
            burst_ms: 250,
            live_percent,
            ..RateLimits::NONE
        };
        let (_, mut all) = limiters(limits, 4);
        let mut waiting: [Option<(Class, u64, u64)>; 4] = [None; 4];
        let mut grants: Vec<(u64, Class, u64)> = Vec::new();
        let mut now = 0;
        for (session, class, bytes, later) in steps {
            let next = now + later;
            // Waiting sessions return exactly at the given time.
            while let Some((first, (class, bytes, until))) = waiting
                .iter()
                .enumerate()
                .filter_map(|(n, w)| Some((n, (*w)?)))
                .filter(|(_, (_, _, until))| *until <= next)
                .min_by_key(|(_, (_, _, until))| *until)
            {
                waiting[first] = None;
                match publish(&mut all[first], class, bytes, until) {
                    Ok(()) => grants.push((until, class, bytes)),
                    Err(OverLimit::Wait(again)) => prop_assert!(false, "told {until}, then {again:?}"),
                    Err(OverLimit::Refused(_)) => {}
                }
            }
            now = next;
            if waiting[session].is_some() {
                continue;
            }
            let class = Class::ALL[usize::from(class)];
            match publish(&mut all[session], class, bytes, now) {
                Ok(()) => grants.push((now, class, bytes)),
                Err(OverLimit::Wait(until)) => waiting[session] = Some((class, bytes, until.0)),
                Err(OverLimit::Refused(ms)) => prop_assert!(ms >= 1),
            }
        }
        let window = |of: &dyn Fn(Class) -> bool, rate: u64, cost: &dyn Fn(u64) -> u64| {
            let burst = (rate * 250 / 1000).max(1);
            let chosen: Vec<_> = grants.iter().filter(|(_, class, _)| of(*class)).collect();
            (0..chosen.len()).all(|from| {
                let mut sum = 0;
                let mut largest = 0;
                chosen[from..].iter().all(|(at, _, bytes)| {
                    sum += cost(*bytes);
                    largest = largest.max(cost(*bytes));
                    // Messages above the burst are granted from a full bucket.
                    let most = rate * (at - chosen[from].0) / SECOND + burst.max(largest) + 1;
                    sum <= most + if largest > burst { largest } else { 0 }
                })
            })
        };
        prop_assert!(window(&|_| true, rate, &|_| 1), "messages");
        prop_assert!(window(&|_| true, bytes_rate, &|bytes| bytes), "bytes");
        let live = (rate * u64::from(live_percent) / 100).max(1);
        prop_assert!(window(&|class| class == Class::Live, live, &|_| 1), "messages of live");
    }

    /// No session starves: beside floods of every class and size, a waiting session is granted every request in time.
    #[test]
    fn waiting_publishes_are_granted(sizes in prop::collection::vec(1u64..1_000, 4..20), rate in 100u64..10_000) {
        let limits = RateLimits { bytes_per_s: Some(rate * 10), ..messages(rate) };
        let (_, mut all) = limiters(limits, 4);
        let mut due = [0u64; 4];
        let mut now = 0;
        let mut sizes = sizes.into_iter();
        let mut size = sizes.next();
        while let Some(bytes) = size.filter(|_| now < 60 * SECOND) {
            for (session, class, flood) in [(0, Class::Live, 1), (1, Class::Bulk, 700), (2, Class::Ctrl, 3)] {
                if now >= due[session] && let Err(OverLimit::Wait(until)) = publish(&mut all[session], class, flood, now) {
                    due[session] = until.0;
                }
            }
            if now >= due[3] {
                match publish(&mut all[3], Class::Ctrl, bytes, now) {
                    Ok(()) => size = sizes.next(),
                    Err(OverLimit::Wait(until)) => due[3] = until.0,
                    Err(OverLimit::Refused(_)) => prop_assert!(false, "refused at {now}"),
                }
            }
            now += 2_000;
        }
        prop_assert!(size.is_none(), "not all in a minute");
    }
}

#[test]
fn a_request_is_refused_at_once_and_whole_or_waits_for_its_rest() {
    let (_, mut all) = limiters(messages(10), 1);
    let limiter = &mut all[0];
    let admission = Arc::new(Admission::default());
    limiter.admit_by(Arc::clone(&admission));
    assert_eq!(granted(limiter, Class::Live, 20, 0), 10);

    admission.begin();
    assert_eq!(publish(limiter, Class::Bulk, 10, 0), Err(OverLimit::Refused(100)));
    assert_eq!(publish(limiter, Class::Bulk, 10, SECOND), Err(OverLimit::Refused(100)), "the rest of the request");
    assert_eq!(limiter.pay_with(Class::Ctrl, 10, Time(SECOND), || Excess::Acknowledges), Ok(()));
    limiter.done();

    admission.begin();
    assert_eq!(publish(limiter, Class::Bulk, 10, SECOND), Ok(()));
    let first_over = (0..20).find_map(|_| publish(limiter, Class::Bulk, 10, SECOND).err());
    assert!(matches!(first_over, Some(OverLimit::Wait(_))), "{first_over:?}");
}

#[test]
fn acknowledgements_without_deliveries_count_as_messages() {
    use crate::limits::{FREE_ACKS_MIN, FREE_ACKS_PER_DELIVERY};
    let (ingress, mut all) = limiters(messages(10), 1);
    (0..500).for_each(|_| ingress.note_delivery());
    let mut acknowledge = || {
        let result = all[0].pay_with(Class::Ctrl, 10, Time(0), || Excess::Acknowledges);
        all[0].done();
        result.err()
    };
    let (passed, over) = (0..10_000).find_map(|count| Some((count, acknowledge()?))).unwrap();
    assert_eq!(passed, FREE_ACKS_MIN + 500 * FREE_ACKS_PER_DELIVERY + 9, "one token is left to other classes");
    assert!(matches!(over, OverLimit::Wait(_)));
}
