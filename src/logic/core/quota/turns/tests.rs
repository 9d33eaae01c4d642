use proptest::prelude::*;

use super::*;

const fn tenant(key: u32) -> Payer {
    Some(TenantKey(key))
}

/// Ends the turn of a connection that has nothing more to do.
fn rest(turns: &mut Turns<u32>, payer: Payer, nanos: u64) {
    turns.finish(payer, Usage { payer, weight: 1, nanos }, None);
    turns.release();
}

#[test]
fn tenants_take_turns_for_any_number_of_connections() {
    let mut turns = Turns::new(1);
    (0..1_000).for_each(|connection| turns.wait(tenant(1), connection));
    (1_000..1_003).for_each(|connection| turns.wait(tenant(2), connection));
    let order: Vec<u32> = std::iter::from_fn(|| {
        let connection = turns.admit()?;
        rest(&mut turns, tenant(if connection < 1_000 { 1 } else { 2 }), 200_000);
        Some(connection)
    })
    .take(8)
    .collect();
    assert_eq!(order, [0, 1_000, 1, 1_001, 2, 1_002, 3, 4]);
}

#[test]
fn there_are_as_many_turns_at_once_as_places() {
    let mut turns = Turns::new(2);
    (0..3).for_each(|connection| turns.wait(tenant(1), connection));
    assert_eq!(
        (turns.admit(), turns.admit(), turns.admit()),
        (Some(0), Some(1), None),
        "a tenant alone has every place"
    );
    turns.finish(tenant(1), Usage { payer: tenant(1), weight: 1, nanos: 5 }, None);
    assert_eq!(turns.admit(), None, "the place is not free yet");
    turns.release();
    assert_eq!((turns.admit(), turns.admit()), (Some(2), None));
}

#[test]
fn returning_payers_get_no_credit_for_their_absence_and_keep_their_debt() {
    let mut turns = Turns::new(1);
    turns.wait(tenant(1), 0);
    assert_eq!(turns.admit(), Some(0));
    rest(&mut turns, tenant(1), 1_000);
    // The second one has worked for long, while the first one was idle.
    for _ in 0..100 {
        turns.wait(tenant(2), 9);
        assert_eq!(turns.admit(), Some(9));
        rest(&mut turns, tenant(2), 1_000);
    }
    (0..4).for_each(|connection| turns.wait(tenant(1), connection));
    (5..9).for_each(|connection| turns.wait(tenant(2), connection));
    let order: Vec<u32> = std::iter::from_fn(|| {
        let connection = turns.admit()?;
        rest(&mut turns, tenant(if connection < 5 { 1 } else { 2 }), 1_000);
        Some(connection)
    })
    .collect();
    assert_eq!(order, [0, 1, 5, 2, 6, 3, 7, 8], "it is one turn ahead, and not a hundred");
}

#[test]
fn clients_pay_together_until_their_tenants_are_known() {
    let mut turns = Turns::new(1);
    turns.wait(None, 0);
    assert_eq!(turns.admit(), Some(0));
    turns.finish(None, Usage { payer: tenant(7), weight: 1, nanos: 1_000 }, Some(0));
    turns.release();
    turns.wait(None, 1);
    assert_eq!(turns.admit(), Some(1), "the tenant has paid, and strangers have not");
}

#[test]
fn idle_payers_are_forgotten() {
    let mut turns = Turns::new(1);
    for key in 0..10_000 {
        turns.wait(tenant(key), key);
        assert_eq!(turns.admit(), Some(key));
        rest(&mut turns, tenant(key), 10);
        turns.wait(None, key);
        assert_eq!(turns.admit(), Some(key));
        rest(&mut turns, None, 20);
    }
    assert!(turns.payers.len() <= 2 * Turns::<u32>::PAYERS_MIN, "{} payers", turns.payers.len());
}

proptest! {
    /// Of tenants that always have work, none is ahead of another one by more than the turns that it has at once.
    #[test]
    fn busy_tenants_share_by_weight(
        weights in prop::collection::vec(1u32..20, 2..6),
        places in 1usize..5,
        lengths in prop::collection::vec(1_000u64..300_000, 50..400),
    ) {
        let mut turns = Turns::new(places);
        let connections = u32::try_from(places).unwrap() + 1;
        for (key, _) in (0..).zip(&weights) {
            (0..connections).for_each(|_| turns.wait(tenant(key), key));
        }
        let longest = *lengths.iter().max().unwrap() as f64;
        let mut running = std::collections::BTreeSet::new();
        let mut taken = vec![0.0; weights.len()];
        let mut now = 0;
        for (number, length) in lengths.iter().enumerate() {
            while let Some(key) = turns.admit() {
                running.insert((now + length, number, running.len(), key, *length));
            }
            let (end, _, _, key, length) = running.pop_first().unwrap();
            now = end;
let at = key as usize;
            let weight = weights[at];
            turns.finish(tenant(key), Usage { payer: tenant(key), weight, nanos: length }, Some(key));
            turns.release();
            taken[at] += length as f64 / f64::from(weight);
            for (other, least) in taken.iter().enumerate() {
                let ahead = taken[at] - least;
                let most = places as f64 * longest / f64::from(weight);
                prop_assert!(ahead <= most + 1.0, "{at} is {ahead} ns ahead of {other}");
            }
        }
    }
}
