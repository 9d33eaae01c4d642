//! Responds to a remote query from the controller's operator, if this broker's own configuration allows it. A site may
//! belong to another organisation, so nothing in the plan or the bundle can give that consent.
//!
//! The query before the removal of a site needs no consent. Its response names no client, and reveals no more than the
//! problems that every broker reports.

use glocal_protocol::remote::Query;
use glocal_protocol::{Refusal, RefusalCode, Request, encode};

use super::report;
use crate::context::Context;
use crate::context::controller::questions::ANSWER_BYTES_MAX;

/// Returns the JSON of a report or of a refusal, and logs the request. `query` is `None` if only a later release knows
/// the query.
pub async fn answer(context: &Context, query: Option<Query>) -> String {
    consented(context, query).await.unwrap_or_else(|refusal| encode(&refusal))
}

async fn consented(context: &Context, query: Option<Query>) -> Result<String, Refusal> {
    let Some(query) = query else {
        return Err(Refusal::new(RefusalCode::UnknownRequest, "its release does not know this question"));
    };
    let needs_consent = !matches!(query, Query::Uncollected(_));
    let request = Request::from(query);
    let what = glocal_core::text::printable(request.to_string().as_bytes());
    // Read the file, not the running configuration. If the file has a change that needs a restart, none of it is
    // applied, but a withdrawn consent must still take effect.
    let on_disk = context.reloader.config_on_disk(context);
    if needs_consent && !on_disk.is_some_and(|config| config.remote_status) {
        tracing::warn!(target: crate::audit::TARGET, "the controller's operator may not read '{what}': the configuration has errors, or lacks remote_status = true");
        return Err(Refusal::new(RefusalCode::NoConsent, "its configuration does not allow remote status"));
    }
    tracing::info!(target: crate::audit::TARGET, "the controller's operator reads '{what}'");
    let json = report(context, Ok(request)).await?;
    if json.len() > ANSWER_BYTES_MAX {
        return Err(
            format!("its report is larger than {ANSWER_BYTES_MAX} bytes; ask for one tenant with --tenant").into()
        );
    }
    Ok(json)
}
