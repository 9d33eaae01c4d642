//! Random plans of globals, relays and sites, with confinement and grants, and random changes to them.
//!
//! The real apply signs each plan, and the running brokers take its bundle. Then clients at all brokers publish to each
//! other. What arrives is compared with the dry run of the change, and with a trace from each broker.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use glocal_core::access::bundle::Bundle;
use glocal_core::mesh::reachability::Graph;
use glocal_core::name::{Class, NodeId, TenantId};
use glocal_fabric::apply::now;
use glocal_fabric::{ApplyError, Options, bundle};

use self::layout::{Layout, OWNER, TENANTS};
use self::mesh::Mesh;
use crate::oracle::{Violation, ensure};
use crate::random::Random;

mod layout;
mod mesh;

const CHANGES: usize = 5;

/// Pairs of brokers, from the publisher's to the subscriber's.
type Pairs = BTreeSet<[usize; 2]>;

/// Counts that show that the seeds have met each outcome.
#[derive(Debug, Default)]
struct Coverage {
    arrived: usize,
    without_path: usize,
    refused_operations: usize,
    refused_changes: usize,
    warned_changes: usize,
}

/// Result of a dry run.
struct Forecast {
    is_refused: bool,
    /// Each broker that it names as cut off, with the broker from which.
    lost: Pairs,
}

/// Makes the dry run of a layout, and then applies it with `--cut-off`.
fn apply(layout: &Layout, directory: &Path) -> (Forecast, Arc<Bundle>) {
    let plan = glocal_fabric::Plan::parse(&layout.text(), "plan").unwrap();
    let mut options = Options::from(0);
    options.consent.open = plan.tenants.iter().map(|tenant| tenant.id.clone()).collect();
    let is_refused =
        matches!(glocal_fabric::preview(&plan, Some(directory), options.clone()), Err(ApplyError::Hazards(_)));
    options.consent.cut_off.push(TenantId::parse(TENANTS[OWNER]).unwrap());
    let (dry_run, _) = glocal_fabric::preview(&plan, Some(directory), options.clone()).unwrap();

    let mut lost = Pairs::new();
    for warning in dry_run.warnings.iter().filter_map(|line| line.strip_prefix("this change cuts off ")) {
        let (brokers, rest) = warning.split_once(" from ").unwrap();
        let peer = layout.number(rest.split(' ').next().unwrap());
        lost.extend(brokers.split(", ").map(|broker| [layout.number(broker), peer]));
    }
    glocal_fabric::apply_at(&plan, directory, options, now(), &mut drop).unwrap();
    let envelope = bundle::read(&directory.join("bundle/bundle.glocal")).unwrap();
    (Forecast { is_refused, lost }, Arc::new(bundle::unverified(&envelope).unwrap()))
}

/// Sends messages between all brokers. Returns the pairs between which the owner's own messages have arrived.
fn exchange(
    mesh: &mut Mesh,
    layout: &Layout,
    bundle: &Bundle,
    class: Class,
    coverage: &mut Coverage,
) -> Result<Pairs, Violation> {
    let graph = Graph::of_tenant(bundle.head(), bundle.section(TENANTS[OWNER]).unwrap());
    let reached: Vec<BTreeSet<&NodeId>> = layout.brokers.iter().map(|broker| graph.reachable_from(broker)).collect();
    let mut connected = Pairs::new();
    for subject in ["everywhere", "central"] {
        let round = mesh.exchange(subject, class)?;
        for sent in &round.publishes {
            let from = sent.from;
            let is_allowed = layout.may_write(from.tenant, from.broker, subject);
            ensure!(sent.is_accepted == is_allowed, "{subject}: {sent:?}, but allowed is {is_allowed}");
            coverage.refused_operations += usize::from(!sent.is_accepted);

            // Whatever a broker has accepted must work, also under a grant and for a superuser.
            let has_path = |broker: usize| sent.is_accepted && reached[from.broker].contains(&layout.brokers[broker]);
            let expected: BTreeSet<_> = round.subscribers.iter().copied().filter(|to| has_path(to.broker)).collect();
            ensure!(sent.receivers == expected, "{subject}: {sent:?}, but the bundle promises {expected:?}");
            coverage.arrived += expected.len();

            let trace = mesh.trace(bundle.head(), from, subject, class);
            ensure!(trace.is_refused != sent.is_accepted, "{subject}: {sent:?}, but {trace:?}");
            if from.tenant != OWNER {
                continue;
            }
            let arrived: BTreeSet<_> =
                sent.receivers.iter().filter(|to| to.tenant == OWNER).map(|to| to.broker).collect();
            ensure!(trace.delivers_at == arrived, "{subject}: {sent:?}, but {trace:?}");
            ensure!(!trace.blames_outage_or_configuration, "{subject} from {from:?}: {trace:?}");
            connected.extend(arrived.into_iter().map(|to| [from.broker, to]));
        }
        for place in mesh.places() {
            let is_allowed = layout.may_read(place.tenant, place.broker, subject);
            ensure!(round.subscribers.contains(&place) == is_allowed, "{place:?} may read {subject}: {is_allowed}");
        }
    }
    coverage.without_path += layout.brokers.len().pow(2) - connected.len();
    Ok(connected)
}

fn run(layout: &mut Layout, random: &mut Random, coverage: &mut Coverage) -> Result<(), Violation> {
    let directory = tempfile::tempdir().unwrap();
    let mut mesh = Mesh::start(layout, random.bits())?;
    let (_, bundle) = apply(layout, directory.path());
    mesh.renew(layout, &bundle)?;
    let mut before = exchange(&mut mesh, layout, &bundle, Class::Live, coverage)?;

    for _ in 0..CHANGES {
        let change = layout.change(random);
        let (forecast, bundle) = apply(layout, directory.path());
        mesh.renew(layout, &bundle)?;
        let after = exchange(&mut mesh, layout, &bundle, *random.pick(&Class::ALL).unwrap(), coverage)?;

        let lost = &before - &after;
        let is_named = |pair: &[usize; 2]| forecast.lost.iter().any(|[broker, _]| pair.contains(broker));
        let is_exact = forecast.lost.is_subset(&lost) && lost.iter().all(is_named);
        ensure!(is_exact, "{change:?} loses {lost:?}, but its dry run names {:?}", forecast.lost);
        let is_lone = change.new_site().is_some_and(|site| !after.contains(&[site, layout::HOME]));
        let is_hazard = is_lone || (change.confines() && !lost.is_empty());
        ensure!(forecast.is_refused == is_hazard, "{change:?} loses {lost:?}, and refused is {}", forecast.is_refused);
        coverage.refused_changes += usize::from(is_hazard);
        coverage.warned_changes += usize::from(!is_hazard && !lost.is_empty());
        before = after;
    }
    Ok(())
}

// tier: complete
#[test]
fn a_message_arrives_exactly_when_the_dry_run_and_the_trace_say_so() {
    let mut coverage = Coverage::default();
    let mut failures = Vec::new();
    for seed in super::shifted(0..super::seeds()) {
        let mut random = Random::new(seed);
        let mut layout = Layout::draw(&mut random);
        if let Err(violation) = run(&mut layout, &mut random, &mut coverage) {
            failures.push(format!("TEST_SEED={seed} GLOCAL_SIM_SEEDS=1: {violation}\n{layout:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    println!("{coverage:?}");
    let Coverage { arrived, without_path, refused_operations, refused_changes, warned_changes } = coverage;
    let is_replay = super::seeds() == 1;
    assert!(is_replay || ![arrived, without_path, refused_operations, refused_changes, warned_changes].contains(&0));
}
