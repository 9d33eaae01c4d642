//! Creates, lists and deletes tokens, as the operator or as an administrator.

use std::process::ExitCode;

use glocal_enroll::Token;
use glocal_enroll::api::{self, CreatedToken, Extras, NewToken, Purpose, TokenInfo};
use glocal_fabric::plan::loopback;
use serde_json::json;

use super::actor::{Actor, call};
use super::controller::with_tenant_id;
use crate::shared::terminal::output::{self, complain, counted, note};

/// Creates a token for clients.
pub(crate) fn create_for_agent(actor: &Actor, request: NewToken) -> anyhow::Result<CreatedToken> {
    match actor {
        Actor::Administrator(options) => call(options, async |controller| controller.post(api::TOKENS, &request).await),
        Actor::Operator(control) => control.installation.as_owner(|| {
            control.decide(|issuer| {
                let NewToken { agent, uses, ttl_s, days, chosen_names } = request;
                let purpose = Purpose { broker: false, name: with_tenant_id(issuer.plan, &agent)? };
                Ok(issuer.create_token(purpose, uses, ttl_s, Extras { days, chosen_names }, None)?)
            })
        }),
    }
}

/// Prints only the token to standard output, so that scripts can capture it.
pub(crate) fn show_new(created: &CreatedToken, json: bool) -> anyhow::Result<ExitCode> {
    let token: Token = created.token.parse()?;
    let mut document = serde_json::to_value(created)?;
    if let Some(fields) = document.as_object_mut() {
        fields.insert("url".to_owned(), json!(glocal_pki::controller::url(&token.controller, &token.region)));
        fields.insert("pin".to_owned(), json!(token.pin_base64()));
        fields.insert("secret".to_owned(), json!(token.secret.reveal()));
    }
    let info = &created.info;
    for warning in &created.warnings {
        complain("warning", &output::escape(warning.as_bytes()));
    }
    if !json {
        if loopback(token.controller.host()).is_some() {
            complain(
                "note",
                &format!("this token names {}, so it works only on this machine", token.controller.host()),
            );
        }
        let uses = counted(info.uses, "use");
        note(&format!(
            "Token {} for {}: {uses} until {}. On the new machine, run 'glocal join' and paste:",
            info.id, info.purpose.name, info.expires
        ));
    }
    output::print(json, &document, |out| out.line(&created.token))
}

/// Returns the tokens that an actor may see.
pub(crate) fn list(actor: &Actor) -> anyhow::Result<Vec<TokenInfo>> {
    match actor {
        Actor::Administrator(options) => call(options, async |controller| controller.get(api::TOKENS).await),
        Actor::Operator(control) => control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.tokens(None)?))),
    }
}

/// Deletes the token with this id.
pub(crate) fn delete_token(actor: &Actor, id: &str) -> anyhow::Result<TokenInfo> {
    match actor {
        Actor::Administrator(options) => {
            call(options, async |controller| controller.delete(&format!("{}/{id}", api::TOKENS)).await)
        }
        Actor::Operator(control) => {
            control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.delete_token(None, id)?)))
        }
    }
}
