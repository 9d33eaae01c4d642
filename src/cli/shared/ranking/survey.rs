//! Collects and merges the session reports of all reachable brokers, for `glocal sessions` and `glocal top`.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::Reach;
use glocal_engine::inquiry::usage::{Query, Report, Sort};
use serde::Serialize;

use super::remedy::OwnSession;
use crate::shared::connection::inquire::{Inquirer, InquiryRoute, TenantInquiries, UnresponsiveBroker};

/// The merged reports of several brokers.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Survey {
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Brokers that have responded; empty for the local socket.
    pub(crate) brokers: Vec<String>,
    pub(crate) silent: Vec<UnresponsiveBroker>,
    /// Number of further tenants that a superuser's survey has skipped.
    pub(crate) more_tenants: usize,
    /// Sort order of the lists.
    #[serde(skip)]
    pub(crate) sort: Sort,
    /// The command's own session; `None` for the local socket.
    #[serde(skip)]
    pub(crate) own: Option<OwnSession>,
}

/// Source of surveys. It keeps its subscriptions from one survey to the next.
pub(crate) struct Surveyor {
    route: InquiryRoute,
    tenant: Option<String>,
    inquiries: BTreeMap<String, TenantInquiries>,
}

/// The response of each broker of one tenant, with the broker's name.
type Responses = Vec<(String, Result<Report, String>)>;

impl Surveyor {
    pub(crate) const fn new(route: InquiryRoute, tenant: Option<String>) -> Self {
        Self { route, tenant, inquiries: BTreeMap::new() }
    }

    /// Queries the brokers, and merges their reports. Without `--tenant`, a superuser's survey also covers other
    /// tenants.
    pub(crate) async fn survey(&mut self, query: Query) -> anyhow::Result<Survey> {
        let inquirer = match &self.route {
            InquiryRoute::Session(inquirer) => inquirer,
            InquiryRoute::Socket(socket) => {
                let report = socket.ask(self.tenant.as_deref(), &Question::Usage(query)).await?;
                return Ok(Survey { report, sort: query.sort, ..Survey::default() });
            }
        };
        let first = self.tenant.clone().unwrap_or_else(|| inquirer.client.whoami().tenant.clone());
        let reach: Reach = open(&mut self.inquiries, inquirer, &first).await?.ask(None, Question::Brokers).await?;
        let (others, more_tenants) =
            if self.tenant.is_none() { (&*reach.tenants, reach.more_tenants) } else { (&[][..], 0) };
        self.inquiries.retain(|tenant, _| *tenant == first || others.contains(tenant));
        for tenant in others {
            open(&mut self.inquiries, inquirer, tenant).await?;
        }

        let entry = inquirer.client.whoami().node.clone();
        // One more row is requested, because the command's own session may occupy one.
        let longer = Query { limit: query.limit + 1, ..query };
        let requests = self.inquiries.values_mut().map(|inquiries| {
            // The brokers of the first tenant were already queried above.
            let known = if inquiries.tenant == first { Some(reach.clone()) } else { None };
            ask_brokers(inquiries, &entry, known, longer)
        });
        let mut survey = merge(join_all(requests).await.concat(), longer);
        if survey.brokers.is_empty()
            && let Some(UnresponsiveBroker { node, reason }) = survey.silent.first()
        {
            anyhow::bail!("no broker has answered; {node}: {reason}");
        }
        let own = OwnSession::of(&inquirer.client.whoami());
        own.move_to_end(&mut survey.report, query.sort);
        for rows in [&mut survey.report.tenants, &mut survey.report.agents, &mut survey.report.sessions] {
            rows.truncate(query.limit);
        }
        survey.report.truncate_stored(query);
        Ok(Survey { more_tenants, sort: query.sort, own: Some(own), ..survey })
    }

    pub(crate) async fn close(self) {
        self.route.close().await;
    }
}

async fn open<'d>(
    by_tenant: &'d mut BTreeMap<String, TenantInquiries>,
    inquirer: &Inquirer,
    tenant: &str,
) -> anyhow::Result<&'d mut TenantInquiries> {
    use std::collections::btree_map::Entry;
    Ok(match by_tenant.entry(tenant.to_owned()) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(new) => new.insert(inquirer.open_inbox(Some(tenant)).await?),
    })
}

/// Requests the reports of all brokers of a tenant. `entry` is the session's broker, which lists the others unless
/// `known` already does.
async fn ask_brokers(inquiries: &mut TenantInquiries, entry: &str, known: Option<Reach>, query: Query) -> Responses {
    let reach = match known {
        Some(reach) => Ok(reach),
        None => inquiries.ask(None, Question::Brokers).await,
    };
    let Reach { brokers, cuts, .. } = match reach {
        Ok(reach) => reach,
        Err(error) => return vec![(entry.to_owned(), Err(format!("about '{}': {error}", inquiries.tenant)))],
    };
    let questions = brokers.iter().map(|node| (node.clone(), Question::Usage(query))).collect();
    let mut responses: Responses = brokers.into_iter().zip(inquiries.ask_all(questions).await).collect();
    for outage in cuts {
        responses.extend(outage.behind.into_iter().map(|node| (node, Err(outage.text.clone()))));
    }
    responses
}

fn merge(answers: Responses, query: Query) -> Survey {
    let mut survey = Survey::default();
    let mut reports = Vec::new();
    for (node, answer) in answers {
        match answer {
            Ok(report) => {
                reports.push(report);
                survey.brokers.push(node);
            }
            Err(reason) => survey.silent.push(UnresponsiveBroker { node, reason }),
        }
    }
    survey.brokers.sort();
    survey.brokers.dedup();
    survey.silent.sort();
    // A broker can be behind several edges that are down.
    survey.silent.dedup_by(|one, other| one.node == other.node);
    Survey { report: Report::join(reports, query), ..survey }
}
