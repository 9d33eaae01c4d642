//! Parses the access rules of clients, the tables `[[rule]]`, in a fabric's plan. It also parses the subject filters or
//! MQTT topics in rules and in grants to other tenants.

use glocal_core::access::bundle::{AgentRule, Fleet, PlaceholderError};
use glocal_core::name::{Label, RawFilter};
use glocal_settings::{At, Reader};
use glocal_wire::mqtt::names::{filters_of, space_warning, topic_warning};

use super::names::{ReadName as _, label_name, tenant_name};
use crate::plan::values::keyword;

/// Tokens that other brokers replace by the name of a client.
const FOREIGN_PLACEHOLDERS: [&str; 4] = ["%u", "%c", "%25u", "%25c"];

/// Origin of the text of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlanOrigin {
    /// The plan is about to be applied.
    New,
    /// The plan is in force. An older plan may have placeholders without effect, which must not stop a controller.
    Applied,
}

impl PlanOrigin {
    /// Reports a placeholder without effect: as an error in a new plan, and as a warning in an applied one.
    fn report_placeholder(self, at: &At<'_, Vec<RawFilter>>, error: PlaceholderError) {
        match self {
            Self::New => at.report(error.to_string()),
            Self::Applied => at.warn(error.to_string()),
        }
    }
}

/// The clients that a rule selects.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) region: Option<Label>,
    pub(super) agent: Option<Label>,
    /// True if `agent` is a prefix of names.
    pub(super) is_prefix: bool,
}

impl Clients {
    pub(super) fn read(table: &Reader<'_>, region: Option<&Label>) -> Self {
        let agents = table.string("agent").filter(|text| text.value != "*");
        let is_prefix = agents.as_ref().is_some_and(|text| text.value.ends_with('*'));
        let stem = agents.map(|text| text.with(text.value.strip_suffix('*').unwrap_or(&text.value).to_owned()));
        let agent = stem.and_then(|stem| stem.name(label_name)).map(|agent| agent.value);
        Self { region: region.cloned(), agent, is_prefix }
    }

    pub(super) fn rule(&self, deny: bool, write: bool, filter: RawFilter) -> AgentRule {
        let (region, agent) = (self.region.clone(), self.agent.clone());
        AgentRule { region, agent, deny, write, filter, fleet: Fleet::default() }.for_fleet(self.is_prefix)
    }
}

/// Reads a rule for agents of this region, or of all regions. A topic that ends with `/#` gives two rules.
pub(super) fn read_rules(table: &Reader<'_>, region: Option<&Label>, source: PlanOrigin) -> Option<Vec<AgentRule>> {
    let clients = Clients::read(table, region);
    let deny = keyword(table, "effect", &[("allow", false), ("deny", true)]);
    let write = keyword(table, "access", &[("read", false), ("write", true)]);
    let grantor = table.string("from").map(|text| text.name(tenant_name));
    let mut filters = read_filters(table)?;
    let deny = deny?;
    if let Err(error) = PlaceholderError::check_rule(filters.value.last()?, deny) {
        source.report_placeholder(&filters, error);
    }

    let write = write?;
    if let Some(grantor) = grantor {
        let grantor = grantor?.value;
        let granted = filters.value.iter().map(|filter| AgentRule::filter_from(&grantor, filter));
        let Some(granted) = granted.collect() else {
            filters.report("this is too long for a rule with 'from'");
            return None;
        };
        filters.value = granted;
    }
    let rules: Vec<_> = filters.value.iter().map(|filter| clients.rule(deny, write, filter.clone())).collect();
    if rules.iter().any(|rule| rule.encoded().is_none()) {
        filters.report("this is too long for a rule with a prefix or a placeholder");
    }
    Some(rules)
}

/// Reads the setting `unlisted`. Returns true if clients without allow rules may do nothing.
pub(super) fn read_unlisted(table: &Reader<'_>) -> bool {
    table.value("unlisted").is_some() && keyword(table, "unlisted", &[("allow", false), ("deny", true)]) == Some(true)
}

/// Reads the filter of a grant. A grant has only one filter, so the topic `a/#` covers the subjects below `a`, but not
/// `a` itself.
pub(super) fn read_grant_filter(table: &Reader<'_>, source: PlanOrigin) -> Option<RawFilter> {
    let filters = read_filters(table)?;
    let filter = filters.value.last()?;
    if let Err(error) = PlaceholderError::check_grant(filter) {
        source.report_placeholder(&filters, error);
    }
    Some(filter.clone())
}

/// Reads the setting `filter` or `topic`.
pub(super) fn read_filters<'a>(table: &Reader<'a>) -> Option<At<'a, Vec<RawFilter>>> {
    let filters = match table.value("topic") {
        Some(topic) => {
            if let Some(filter) = table.value("filter") {
                filter.report("set either filter or topic");
            }
            let text = topic.string()?;
            if text.value.split(['/', '.']).any(|part| matches!(part, "*" | ">")) {
                text.warn("'*' and '>' are no wildcards in a topic; write '+' and '#' between slashes, or use the key 'filter'");
            }
            if let Some(warning) = space_warning(&text.value) {
                text.warn(warning);
            }
            text.parse(|text| filters_of(text))?
        }
        None => {
            let text = table.required("filter")?;
            if let Some(warning) = topic_warning(&text.value) {
                text.warn(format!("{warning}, or use the key 'topic'"));
            }
            text.parse(|text| RawFilter::parse(text.as_bytes()).map(|filter| vec![filter]))?
        }
    };
    if filters.value.last()?.tokens().any(is_unknown_placeholder) {
        filters.warn("only {agent} and {region} stand for the names of a client; any other token matches only itself");
    }
    Some(filters)
}

fn is_unknown_placeholder(token: &str) -> bool {
    let has_braces = token.trim_start_matches('$').starts_with('{') && token.ends_with('}');
    (has_braces && !matches!(token, "{agent}" | "{region}")) || FOREIGN_PLACEHOLDERS.contains(&token)
}
