//! Measures subscription filters at scale: the cost of a million on one broker and of ten million in a mesh of brokers,
//! and their effect on other tenants.
//!
//! Brokers are the engine's drivers. Subscriptions pass policy, and traffic between brokers travels as bytes in lanes.
//! The caller supplies a [`Gauge`] that measures time and memory, because the simulation has no clock.

pub mod mesh;
pub mod node;
pub(crate) mod site;
pub(crate) mod wires;

/// Clock and memory gauge of the caller.
pub trait Gauge {
    /// Returns the time of a monotonic clock, in nanoseconds.
    fn nanos(&self) -> u64;
    /// Returns the CPU time of this process in nanoseconds, with a resolution of a few milliseconds. Other processes
    /// affect CPU time less than they affect the monotonic clock.
    fn cpu_nanos(&self) -> u64;
    /// Returns the resident memory of this process, in bytes.
    fn resident_bytes(&self) -> u64;
}

/// Number of filters for one unit of a plant.
const KINDS: u64 = 10;
/// Number of sites over which the units of a tenant are spread.
const SITES: u64 = 20;
/// Number of queue groups over which the filters are spread.
const GROUPS: u64 = 4;

/// Returns filter `number`, and its queue group if it has one. Different numbers have different filters of two to five
/// tokens. Of ten filters, six are literal, two have a `*`, and two end in `>`. One of ten is in a queue group.
pub(crate) fn filter(number: u64) -> (String, Option<String>) {
    let unit = number / KINDS;
    let kind = number % KINDS;
    let site = unit % SITES;
    let text = match kind {
        0 => format!("plant.site{site}.unit{unit}.temperature"),
        1 => format!("plant.site{site}.unit{unit}.pressure"),
        2 => format!("plant.site{site}.unit{unit}.status"),
        3 => format!("orders.{unit}.created"),
        4 => format!("orders.{unit}.created.eu.urgent"),
        5 => format!("cmd.unit{unit}"),
        6 => format!("plant.site{site}.*.alarm{unit}"),
        7 => format!("plant.site{site}.unit{unit}.*"),
        8 => format!("plant.site{site}.unit{unit}.>"),
        _ => format!("orders.{unit}.>"),
    };
    let queue = if kind == 2 { Some(format!("workers{}", unit % GROUPS)) } else { None };
    (text, queue)
}

/// Number of filters that match a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hits {
    /// No filter matches, although the first tokens of the subject occur in filters.
    None,
    /// One.
    One,
    /// Three: a literal, one with `*` and one with `>`.
    Several,
}

impl Hits {
    /// All variants, in the order of the results.
    pub const ALL: [Self; 3] = [Self::None, Self::One, Self::Several];

    /// Returns the name of the variant in results.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::One => "one",
            Self::Several => "several",
        }
    }

    /// Returns the number of matching filters.
    pub(crate) const fn count(self) -> usize {
        match self {
            Self::None => 0,
            Self::One => 1,
            Self::Several => 3,
        }
    }

    /// Returns a name for the unit of filter `number`. All ten filters of this unit must exist.
    pub(crate) fn name(self, number: u64) -> String {
        let unit = number / KINDS;
        let site = unit % SITES;
        match self {
            Self::None => format!("plant.site{site}.nobody{unit}.temperature"),
            Self::One => format!("cmd.unit{unit}"),
            Self::Several => format!("plant.site{site}.unit{unit}.temperature"),
        }
    }
}

/// Returns the median and the 99th percentile. Sorts the values.
pub(crate) fn quantiles(measured: &mut [u64]) -> [u64; 2] {
    measured.sort_unstable();
    [50, 99].map(|percent| {
        let at = (measured.len() * percent).div_ceil(100).saturating_sub(1);
        measured.get(at).copied().unwrap_or(0)
    })
}

/// Returns the growth from `before` to `after`, divided by `count`.
pub(crate) fn growth_per_item(before: u64, after: u64, count: u64) -> u64 {
    after.saturating_sub(before) / count.max(1)
}

#[cfg(test)]
mod tests;
