//! Measures one simulated broker with a million subscription filters: its memory, its matching time, and the effect of
//! other tenants.

use std::sync::Arc;

use glocal_core::name::{Class, RawName};
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;

use super::site::{Site, sites};
use super::{Gauge, Hits, KINDS, growth_per_item, quantiles};
use crate::oracle::{Violation, ensure};
use crate::random::Random;

/// Number of filters of one session, which is the limit for a session.
const SESSION_FILTERS: u64 = glocal_core::limits::SESSION_SUBSCRIPTIONS_MAX as u64;
/// Number of names matched for one result.
const MATCHES: usize = 20_000;
/// Number of tenants in one memory measurement. One tenant alone would be too small to measure.
const MEASURED_TENANTS: usize = 20;
/// Number of measuring rounds. The brokers take turns.
const ROUNDS: usize = 9;

/// Results for a broker with many filters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Number of filters.
    pub filters: u64,
    /// Subscriptions per second, including policy and commits.
    pub per_second: u64,
    /// Memory of one filter, in bytes.
    pub bytes_each: u64,
    /// Median and 99th percentile of a match in nanoseconds, by [`Hits::ALL`]. Results are not cached, and successive
    /// names belong to different tenants, so that the processor's caches do not help.
    pub matches: [[u64; 2]; 3],
    /// The same measurement with the subjects of one tenant only, which is the access pattern of a single publisher.
    pub own_matches: [[u64; 2]; 3],
    /// Time for the second half of the subscriptions, in percent of the time for the first half.
    pub second_half_percent: u64,
    /// Unsubscriptions per second.
    pub ended_per_second: u64,
    /// Memory that remains allocated after all subscriptions were removed, in bytes per filter.
    pub left_each: u64,
    /// Memory after the same subscriptions are made again, in percent of the first time.
    pub again_percent: u64,
}

/// Tenants of one broker, each with sessions of its own.
#[derive(Debug)]
pub(crate) struct Subscribers {
    /// Broker of the tenants.
    pub(crate) site: Site,
    /// For each joined tenant: its index, its number of filters, and its sessions.
    tenants: Vec<(usize, u64, Vec<Arc<SessionHandle>>)>,
}

impl Subscribers {
    /// Returns a broker without edges and sessions, in a fabric of `tenants` tenants.
    pub(crate) fn new(tenants: usize) -> Result<Self, Violation> {
        let site = sites(1, &[], tenants)?.pop().ok_or_else(|| Violation("no broker".to_owned()))?;
        Ok(Self { site, tenants: Vec::new() })
    }

    /// Opens enough sessions of `tenant` for `filters` filters.
    pub(crate) fn join(&mut self, tenant: usize, filters: u64) {
        let sessions = filters.div_ceil(SESSION_FILTERS);
        let handles = (0..sessions).filter_map(|_| self.site.open_session(tenant)).collect();
        self.tenants.push((tenant, filters, handles));
    }

    /// Subscribes all joined tenants to their filters from `from` to `to`. The tenants take turns. Fails if a
    /// subscription is refused.
    pub(crate) fn subscribe(&mut self, from: u64, to: u64) -> Result<(), Violation> {
        for number in from..to {
            for (tenant, filters, handles) in self.tenants.iter().filter(|(_, filters, _)| number < *filters) {
                let Some((handle, sid)) = session_and_sid(handles, number) else { continue };
                self.site.subscribe(handle, sid, *tenant as u64 * *filters + number, Time::default())?;
            }
        }
        self.site.commit(Time::default());
        Ok(())
    }

    /// Removes all subscriptions. The tenants take turns.
    pub(crate) fn unsubscribe(&mut self) {
        let most = self.tenants.iter().map(|(_, filters, _)| *filters).max().unwrap_or(0);
        for number in 0..most {
            for (_, _, handles) in self.tenants.iter().filter(|(_, filters, _)| number < *filters) {
                let Some((handle, sid)) = session_and_sid(handles, number) else { continue };
                self.site.unsubscribe(handle, sid, Time::default());
            }
        }
        self.site.commit(Time::default());
    }

    /// Measures the matching time for names of random tenants, or with `only_first` of the first tenant. Returns the
    /// median and the 99th percentile in nanoseconds. Fails if a name matches a wrong number of filters.
    pub(crate) fn measure_matches(
        &self,
        gauge: &impl Gauge,
        random: &mut Random,
        hits: Hits,
        only_first: bool,
    ) -> Result<[u64; 2], Violation> {
        let mut names = Vec::with_capacity(MATCHES);
        for _ in 0..MATCHES {
            let joined = if only_first { 0 } else { random.below(self.tenants.len()) };
            let (tenant, filters, _) = &self.tenants[joined];
            let number = *tenant as u64 * *filters + random.below(usize::try_from(*filters).unwrap_or(0)) as u64;
            names.push((self.site.tenant(*tenant), hits.name(number)));
        }
        let mut measured = Vec::with_capacity(MATCHES);
        for (tenant, name) in &names {
            let (Some(tenant), Ok(raw)) = (tenant, RawName::parse(name.as_bytes())) else { continue };
            let begun = gauge.nanos();
            let found = tenant.table().find(Class::Live, raw, &tenant.section());
            measured.push(gauge.nanos() - begun);
            let count: usize = found.sessions.iter().map(|target| target.subs.len()).sum();
            ensure!(count == hits.count(), "{name} hits {count} filters, not {}", hits.count());
        }
        Ok(quantiles(&mut measured))
    }
}

/// Returns the session of filter `number` of a tenant, and the subscription's number in it.
fn session_and_sid(handles: &[Arc<SessionHandle>], number: u64) -> Option<(&Arc<SessionHandle>, u32)> {
    let handle = handles.get(usize::try_from(number / SESSION_FILTERS).ok()?)?;
    Some((handle, u32::try_from(number % SESSION_FILTERS).ok()?))
}

/// Creates `filters` filters of `tenants` tenants on one broker, matches names, and removes the filters.
///
/// # Errors
/// Fails if the broker does not hold exactly the filters that it must, or matches a wrong number of them.
pub fn load(gauge: &impl Gauge, tenants: usize, filters: u64) -> Result<Load, Violation> {
    // Rounded to whole units, so that a name matches the expected number of filters.
    let per_tenant = (filters / tenants as u64 / KINDS).max(1) * KINDS;
    let filters = per_tenant * tenants as u64;
    let mut subscribers = Subscribers::new(tenants)?;
    for tenant in 0..tenants {
        subscribers.join(tenant, per_tenant);
    }
    let empty = gauge.resident_bytes();
    let begun = gauge.cpu_nanos();
    subscribers.subscribe(0, per_tenant / 2)?;
    let half = gauge.cpu_nanos();
    subscribers.subscribe(per_tenant / 2, per_tenant)?;
    let full = gauge.resident_bytes();
    let ended = gauge.cpu_nanos();
    subscribers.site.check_held(tenants, usize::try_from(per_tenant).unwrap_or(0))?;
    let mut load = Load {
        filters,
        per_second: per_second(filters, ended - begun),
        bytes_each: growth_per_item(empty, full, filters),
        second_half_percent: (ended - half) * 100 / (half - begun).max(1),
        ..Load::default()
    };
    let mut random = Random::new(filters);
    for ((hits, figure), own) in Hits::ALL.into_iter().zip(&mut load.matches).zip(&mut load.own_matches) {
        for (result, only_first) in [(figure, false), (own, true)] {
            *result = subscribers.measure_matches(gauge, &mut random, hits, only_first)?;
        }
    }
    let begun = gauge.cpu_nanos();
    subscribers.unsubscribe();
    load.ended_per_second = per_second(filters, gauge.cpu_nanos() - begun);
    load.left_each = growth_per_item(empty, gauge.resident_bytes(), filters);
    subscribers.site.check_held(tenants, 0)?;
    ensure!(subscribers.site.driver.control().subscription_count() == 0, "subscriptions are left");
    subscribers.subscribe(0, per_tenant)?;
    load.again_percent = gauge.resident_bytes().saturating_sub(empty) * 100 / full.saturating_sub(empty).max(1);
    Ok(load)
}

fn per_second(count: u64, nanos: u64) -> u64 {
    let rate = u128::from(count) * 1_000_000_000 / u128::from(nanos.max(1));
    u64::try_from(rate).unwrap_or(u64::MAX)
}

/// Cost for one tenant alone, beside many tenants, and beside a large tenant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Beside {
    /// Median time of a match in nanoseconds: alone, beside many tenants, beside a large one. Each is the median of
    /// several rounds.
    pub matches: [u64; 3],
    /// Memory of one filter in bytes, in the same order.
    pub bytes_each: [u64; 3],
}

impl Beside {
    /// Returns the largest cost relative to a tenant alone, in percent: of a match, and of memory.
    pub fn percents(&self) -> [u64; 2] {
        [self.matches, self.bytes_each]
            .map(|[alone, others @ ..]| others.into_iter().map(|other| other * 100 / alone.max(1)).max().unwrap_or(0))
    }
}

/// Measures tenants with `own` filters alone, beside `tenants` tenants of the same size, and beside one with `large`
/// filters.
///
/// # Errors
/// Fails if a broker does not hold the filters that it must, or matches a wrong number of them.
pub fn beside(gauge: &impl Gauge, tenants: usize, own: u64, large: u64) -> Result<Beside, Violation> {
    let mut beside = Beside::default();
    let mut measured = Vec::new();
    let others: [Vec<u64>; 3] = [Vec::new(), vec![own; tenants], vec![large]];
    for (others, figure) in others.into_iter().zip(&mut beside.bytes_each) {
        let mut neighbours = Subscribers::new(tenants + MEASURED_TENANTS)?;
        for (index, filters) in others.iter().enumerate() {
            neighbours.join(index + MEASURED_TENANTS, *filters);
        }
        neighbours.subscribe(0, others.iter().copied().max().unwrap_or(0))?;
        // The measured tenants subscribe last, so that nothing else changes the memory from here on.
        let mut subscribers = Subscribers { site: neighbours.site, tenants: Vec::new() };
        for tenant in 0..MEASURED_TENANTS {
            subscribers.join(tenant, own);
        }
        let before = gauge.resident_bytes();
        subscribers.subscribe(0, own)?;
        *figure = growth_per_item(before, gauge.resident_bytes(), own * MEASURED_TENANTS as u64);
        measured.push((subscribers, neighbours.tenants));
    }
    let mut random = Random::new(own);
    let mut medians: [Vec<u64>; 3] = Default::default();
    for _ in 0..ROUNDS {
        for ((subscribers, _), medians) in measured.iter().zip(&mut medians) {
            let only_first = true;
            let [median, _] = subscribers.measure_matches(gauge, &mut random, Hits::Several, only_first)?;
            medians.push(median);
        }
    }
    for (medians, figure) in medians.iter_mut().zip(&mut beside.matches) {
        let [median, _] = quantiles(medians);
        *figure = median;
    }
    Ok(beside)
}
