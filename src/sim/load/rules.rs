//! Builds the access rules for a deterministic load. They confine each pair of a publisher and a subscriber to its own
//! subjects.

use std::sync::Arc;

use glocal_core::access::bundle::{AgentRule, Fleet, Section};
use glocal_core::name::{Label, RawFilter};
use glocal_engine::shared::Shared;

use super::peer::agent_name;

/// Form of the rules. Both forms give the same permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// Each agent has its own rule for each access.
    Literal,
    /// All agents have the same rule for each access, with a prefix and `{agent}`.
    Fleet,
}

impl Rules {
    /// Gives all tenants of a broker the rules for this number of pairs. Returns `None` if the broker refuses them.
    pub(super) fn put_in_force(self, broker: &Shared, pairs: usize) -> Option<()> {
        let selected: Vec<_> = match self {
            Self::Literal => (0..pairs).map(|pair| (agent_name(pair), agent_name(pair))).collect(),
            Self::Fleet => vec![("agent".to_owned(), "{agent}".to_owned())],
        };
        let mut rules = Vec::new();
        for (agent, token) in selected {
            let agent = Label::parse(&agent).ok();
            let filter = RawFilter::parse(format!("load.{token}.*").as_bytes()).ok()?;
            let reads = AgentRule { region: None, agent, deny: false, write: false, filter, fleet: Fleet::default() };
            let reads = reads.for_fleet(self == Self::Fleet);
            rules.extend([AgentRule { write: true, ..reads.clone() }, reads]);
        }
        let tenants = broker.tenants();
        let confined = |section: &Section| Arc::new(Section { rules: rules.clone(), ..section.clone() });
        let sections: Vec<_> = tenants.iter().map(|tenant| confined(&tenant.section())).collect();
        tenants.renew(sections).ok().map(drop)
    }
}
