use super::*;

const STEP: usize = MEMORY_STEP_BYTES;
const ALL: usize = usize::MAX;

pub(super) fn pool(node_steps: usize, tenant_steps: usize) -> Arc<Pool> {
    Arc::new(Pool::new(MemoryLimits { node_bytes: node_steps * STEP, tenant_bytes: tenant_steps * STEP }))
}

pub(super) fn account(pool: &Arc<Pool>) -> Arc<Account> {
    Arc::new(Account::new(Arc::clone(pool)))
}

pub(super) fn charge(account: &Arc<Account>, held: usize) -> Charge {
    let mut charge = Charge::new(Arc::clone(account));
    charge.set_held(held);
    charge
}

#[test]
fn whole_steps_are_charged_and_all_of_it_is_given_back() {
    let pool = pool(100, 50);
    let account = account(&pool);
    let mut one = charge(&account, STEP - 1);
    assert_eq!((account.used(), pool.used()), (0, 0), "less than a step is free");
    one.set_held(3 * STEP + 1);
    let other = charge(&account, 2 * STEP);
    assert_eq!((account.used(), pool.used()), (5 * STEP, 5 * STEP));
    one.set_held(STEP);
    assert_eq!((account.used(), pool.used()), (3 * STEP, 3 * STEP));
    drop((one, other));
    assert_eq!((account.used(), pool.used()), (0, 0));
    assert_eq!((account.usage.holders.load(Ordering::Relaxed), pool.usage.holders.load(Ordering::Relaxed)), (0, 0));
}

#[test]
fn a_tenant_that_holds_too_much_leaves_its_sessions_their_parts() {
    let pool = pool(100, 10);
    let noisy = account(&pool);
    let calm = account(&pool);
    let mut hog = charge(&noisy, 8 * STEP);
    let second = charge(&noisy, 2 * STEP);
    assert_eq!((noisy.holder_capacity(), noisy.stalled_holder_max()), (ALL, ALL), "as much as it may is not too much");
    hog.set_held(9 * STEP);
    assert_eq!(
        (noisy.holder_capacity(), noisy.stalled_holder_max()),
        (5 * STEP, 5 * STEP),
        "ten steps for two sessions"
    );
    assert_eq!(calm.holder_capacity(), ALL, "nobody else is limited");
    hog.set_held(8 * STEP);
    assert_eq!(noisy.holder_capacity(), ALL);
    drop(second);
    let many: Vec<_> = (0..20).map(|_| charge(&noisy, STEP)).collect();
    assert_eq!(noisy.holder_capacity(), STEP, "a step at least");
    drop(many);
}

#[test]
fn the_largest_account_of_a_scarce_pool_gives_way_first() {
    let pool = pool(100, 60);
    let noisy = account(&pool);
    let calm = account(&pool);
    let mut hog = charge(&noisy, 60 * STEP);
    let _calm = charge(&calm, 10 * STEP);
    assert_eq!((noisy.holder_capacity(), calm.holder_capacity()), (ALL, ALL), "seven eighths are not scarce");
    hog.set_held(61 * STEP);
    assert_eq!(noisy.holder_capacity(), 75 * STEP / 2, "its part of two, although it might have sixty");
    assert_eq!(calm.holder_capacity(), ALL, "below its part nothing is limited");
    hog.set_held(70 * STEP);
    assert_eq!((noisy.holder_capacity(), calm.holder_capacity()), (STEP, STEP), "what is used up is used up");
    assert_eq!(
        (noisy.stalled_holder_max(), calm.stalled_holder_max()),
        (75 * STEP / 2, ALL),
        "but only one of them gives up what it has"
    );
}

#[test]
fn stalled_sessions_leave_room_for_the_bursts_of_one_that_reads() {
    let pool = pool(800, 400);
    let early = account(&pool);
    let late = account(&pool);
    let _early: Vec<_> = (0..4).map(|_| charge(&early, 100 * STEP)).collect();
    let mut stalled = charge(&late, STEP);
    while late.used() < late.holder_capacity() {
        stalled.set_held(late.used() + STEP);
    }
    assert_eq!(pool.used(), 601 * STEP, "of 640");
    assert_eq!((early.holder_capacity(), late.holder_capacity()), (10 * STEP, 10 * STEP));
    assert_eq!(
        (early.stalled_holder_max(), late.stalled_holder_max()),
        (75 * STEP, ALL),
        "the larger tenant makes room"
    );
}

#[test]
fn a_light_tenant_has_room_when_others_have_used_up_the_pool() {
    let pool = pool(320, 320);
    let noisy = account(&pool);
    let light = account(&pool);
    let _hog = charge(&noisy, 330 * STEP);
    assert_eq!((noisy.holder_capacity(), light.holder_capacity()), (STEP, ALL));
    assert_eq!((noisy.is_tight(), light.is_tight()), (true, false));
    let mut held = charge(&light, 9 * STEP);
    assert_eq!(light.holder_capacity(), ALL);
    held.set_held(10 * STEP);
    assert_eq!(light.holder_capacity(), STEP, "half of a sixteenth, because there are two tenants");
}

#[test]
fn the_lesser_bound_of_node_and_section_counts() {
    let pool = pool(100, 10);
    let own = account(&pool);
    let other = account(&pool);
    let mut held = charge(&own, 6 * STEP);
    let _others = charge(&other, 6 * STEP);
    own.set_own_max(Some(5 * STEP as u64));
    assert_eq!((own.max(), own.holder_capacity(), own.stalled_holder_max()), (5 * STEP, 5 * STEP, 5 * STEP));
    assert_eq!((other.max(), other.holder_capacity()), (10 * STEP, ALL));
    own.set_own_max(Some(50 * STEP as u64));
    assert_eq!((own.max(), own.holder_capacity()), (10 * STEP, ALL), "a section widens nothing");
    held.set_held(11 * STEP);
    assert_eq!(own.holder_capacity(), 10 * STEP);
    own.set_own_max(None);
    assert_eq!((own.max(), own.holder_capacity()), (10 * STEP, 10 * STEP));
}

#[test]
fn bounds_change_for_accounts_in_use() {
    let pool = pool(100, 50);
    let account = account(&pool);
    let _held = charge(&account, 40 * STEP);
    assert_eq!(account.holder_capacity(), ALL);
    pool.set(MemoryLimits::of_node(60 * STEP));
    assert_eq!(pool.limits().tenant_bytes, 30 * STEP);
    assert_eq!(account.holder_capacity(), 30 * STEP);
    pool.set(MemoryLimits::of_node(200 * STEP));
    assert_eq!(account.holder_capacity(), ALL);
}
