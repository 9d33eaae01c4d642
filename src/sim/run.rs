//! Runs the simulation for one seed. Phases with changes and faults come first, then checks of the idle system, and
//! then a phase without changes and faults, in which every message must reach exactly the right subscriptions, if the
//! queues are large enough.

use glocal_core::count::Drop as DropReason;
use glocal_core::name::Class;

use crate::oracle::{Violation, ensure};
use crate::stats::Stats;
use crate::world::World;

/// Default number of actions in a phase with changes.
pub const STEPS_DEFAULT: usize = 250;
/// Number of phases with changes per seed.
const CHANGE_PHASES: usize = 2;
/// Number of messages in the phase without changes.
const CALM_MESSAGES: usize = 40;
/// Pause that is long enough for idle lanes to be reset and reply routes to expire, in milliseconds.
const EXPIRY_PAUSE_MS: u64 = 61_000;

/// Result of one seed.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// Hash of all events.
    pub trace: u64,
    /// Statistics.
    pub stats: Stats,
    /// Duration of the failover in microseconds, if there was one.
    pub failover: Option<u64>,
}

/// Runs one seed with `steps` actions per phase. Adds its statistics to those of earlier seeds.
///
/// # Errors
/// Returns the first violated invariant.
pub fn run(seed: u64, steps: usize, earlier: Stats) -> Result<Report, Violation> {
    let mut world = World::new(seed)?;
    world.stats = earlier;
    run_phases(&mut world, seed, steps)
}

/// Runs one seed and returns a log of its events.
pub fn run_logged(seed: u64, steps: usize) -> (Vec<String>, Result<Report, Violation>) {
    let mut world = match World::new(seed) {
        Ok(world) => world,
        Err(violation) => return (Vec::new(), Err(violation)),
    };
    let plan = &world.plan;
    let mut story = vec![format!(
        "{} brokers, {} tenants, {} bytes a lane; faults: {}, liars: {}, superusers: {}",
        plan.nodes.len(),
        plan.tenants.len(),
        plan.lane_bytes_max,
        plan.faults,
        plan.liars,
        plan.superusers
    )];
    story.extend(plan.edges.iter().map(|e| format!("edge {} {:?} carries {:?}", e.name, e.ends, e.effective())));
    world.event_log = Some(story);
    let result = run_phases(&mut world, seed, steps);
    (world.event_log.unwrap_or_default(), result)
}

/// Runs all phases of one seed.
fn run_phases(world: &mut World, seed: u64, steps: usize) -> Result<Report, Violation> {
    for edge in 0..world.bridges.len() {
        world.dial(edge);
    }
    let hurry = false;
    for phase in 1..=CHANGE_PHASES {
        world.draw_pace();
        world.draw_rates(seed);
        for _ in 0..steps {
            world.act()?;
            world.pump(hurry)?;
        }
        if phase == CHANGE_PHASES {
            world.end_calls()?;
        }
        world.rest()?;
        world.check()?;
        world.stats.kept += world.oracle.check_none_lost(&world.incarnations)?;
        world.oracle.rest();
        world.calls.rest();
        run_calm_phase(world)?;
        if world.random.chance(50) {
            world.sleep(world.now.plus_millis(EXPIRY_PAUSE_MS));
        }
    }
    let mut failover = None;
    if world.plan.faults {
        failover = world.fail_over()?;
        world.rest()?;
        world.check()?;
    }
    Ok(Report { trace: world.trace.hash(), stats: world.stats, failover })
}

/// Returns the number of copies that were dropped as `congested`, such as those for observers that found a full queue.
fn congested_drops(world: &World) -> u64 {
    let tenants = world.counters.iter().flat_map(|tenants| tenants.iter());
    tenants.flat_map(|tenant| Class::ALL.map(|class| tenant.counters().class(class).drops(DropReason::Congested))).sum()
}

/// Publishes messages without changes and faults. If the queues are large enough, checks that exactly the right
/// subscriptions get them.
fn run_calm_phase(world: &mut World) -> Result<(), Violation> {
    // The nearest member of a queue group follows the costs in force, which faults may have raised.
    let costs: Vec<u32> = world.plan.edges.iter().map(|edge| world.true_cost(edge)).collect();
    world.plan.compute_path_costs_with(&costs);

    let before = congested_drops(world);
    for client in world.clients.values_mut() {
        client.requests.clear();
        client.unanswered.clear();
    }
    let numbers: Vec<u32> = world.clients.keys().copied().collect();
    for _ in 0..CALM_MESSAGES {
        if let Some(number) = world.random.pick(&numbers).copied() {
            let request = world.random.chance(25);
            world.publish_random(number, request);
            if world.random.chance(25) {
                world.call(number);
            }
        }
        let hurry = false;
        world.pump(hurry)?;
    }
    world.drain()?;
    world.check()?;
    if world.plan.has_large_lanes() {
        world.oracle.check_exact(&world.plan, congested_drops(world) - before)?;
        world.calls.check_answered()?;
    }
    check_no_responders(world)?;

    world.oracle.rest();
    world.calls.rest();
    Ok(())
}

/// Checks that exactly the requests without a responder were reported as such.
fn check_no_responders(world: &World) -> Result<(), Violation> {
    for client in world.clients.values() {
        for (seq, id) in &client.requests {
            let Some(message) = world.oracle.messages.get(id) else { continue };
            let refused = client.unanswered.contains(seq);
            let answerable = world.oracle.has_responders(&world.plan, message, id.0);
            ensure!(
                refused != answerable,
                "request {id:?} '{}': told so: {refused}, responders: {answerable}",
                message.name
            );
        }
    }
    Ok(())
}
