//! Sends an administrator's signed requests about the tenant's rules to the re-signer. Requests use the controller's
//! port if it is reachable, and a client session otherwise.

use std::time::Duration;

use glocal_client::{Client, ConnectOptions, Identity, Publish, RequestError};
use glocal_core::access::bundle::{TENANT_REQUESTS, TenantAnswer, TenantChange, TenantPart, TenantRequest};
use glocal_core::name::{Class, TenantId};
use glocal_engine::inquiry::reach::ConfinementEffects;
use glocal_enroll::{Chain, Controller, EnrollError, api};
use glocal_fabric::apply::now;
use glocal_wire::bundle::{SignedRequest, decode_answer};

use crate::shared::connection::connect::connect;
use crate::shared::connection::renewal;
use crate::shared::terminal::failure::{may_have_arrived, outcome_unknown, usage, with_hint};
use crate::shared::terminal::output::escape;

/// Connection to the *re-signer*, the broker that signs administrators' changes into the fabric's rules.
enum ResignerRoute {
    /// Requests over any broker of the tenant.
    Session(Client),
    /// Calls to the controller, which the tenant's edges need not reach.
    Port(Controller),
}

/// An administrator's connection to the re-signer, with the identity that signs the requests.
pub(crate) struct AdminSession {
    route: ResignerRoute,
    pub(crate) tenant: TenantId,
    identity: Identity,
    timeout: Duration,
}

impl AdminSession {
    pub(crate) async fn open(options: ConnectOptions, timeout: Duration) -> anyhow::Result<Self> {
        let Some(identity) = options.identity.clone() else {
            return Err(usage(
                "requests are signed with a certificate's key",
                "pass --cert and --key, or use a context",
            ));
        };
        if let Ok(controller) = Controller::of(&options) {
            renewal::before_use(&options).await;
            let tenant = Chain::of(&options)?.name().tenant.clone();
            // If the controller's port is unreachable, a client session may still reach it through the mesh.
            let probe = controller.get::<serde_json::Value>(api::BROKERS).await;
            if !matches!(probe, Err(EnrollError::Unreachable { .. })) {
                return Ok(Self { route: ResignerRoute::Port(Controller::of(&options)?), tenant, identity, timeout });
            }
        }
        let client = connect(options).await?;
        let tenant = TenantId::parse(&client.whoami().tenant)?;
        Ok(Self { route: ResignerRoute::Session(client), tenant, identity, timeout })
    }

    pub(crate) async fn close(self) {
        if let ResignerRoute::Session(client) = self.route {
            client.close().await;
        }
    }

    pub(crate) const fn is_at_controller(&self) -> bool {
        matches!(self.route, ResignerRoute::Port(_))
    }

    /// Returns the enrolled clients. Only the controller has their list.
    pub(crate) async fn clients(&self) -> Option<Vec<api::ClientInfo>> {
        let ResignerRoute::Port(controller) = &self.route else { return None };
        tokio::time::timeout(self.timeout, controller.get(api::CLIENTS)).await.ok()?.ok()
    }

    /// Returns the tenant's regions and administrators. Only the controller has their list.
    pub(crate) async fn reach(&self) -> Option<api::Reach> {
        let ResignerRoute::Port(controller) = &self.route else { return None };
        tokio::time::timeout(self.timeout, controller.get(&format!("{}?version=0", api::REACH))).await.ok()?.ok()
    }

    /// Returns the effects of `confine_sites`, or `None` if the controller cannot be queried.
    pub(crate) async fn confinement_effects(&self) -> Option<ConfinementEffects> {
        let ResignerRoute::Port(controller) = &self.route else { return None };
        tokio::time::timeout(self.timeout, controller.get(api::CONFINEMENT)).await.ok()?.ok()
    }

    /// Fails if the re-signer would refuse these rules now. Changes nothing.
    pub(crate) async fn check(&self, part: TenantPart) -> anyhow::Result<()> {
        self.ask(Some(TenantChange { base: TenantChange::CHECK_ONLY, part })).await.map(drop)
    }

    /// Signs a request, and sends it to the re-signer.
    pub(crate) async fn ask(&self, change: Option<TenantChange>) -> anyhow::Result<TenantAnswer> {
        let is_change = change.as_ref().is_some_and(|change| !change.is_dry_run());
        let mut signed = SignedRequest::new(self.identity.chain()?, &TenantRequest { at: now(), change })?;
        signed.signature = self.identity.sign(&signed.signed_bytes())?;
        let response = match &self.route {
            ResignerRoute::Session(client) => {
                let publish = Publish { class: Some(Class::Ctrl), ..Publish::new(TENANT_REQUESTS, signed.encode()?) };
                let reply =
                    client.request_with(publish, self.timeout).await.map_err(|error| advised(error, is_change))?;
                decode_answer(reply.payload())?
            }
            ResignerRoute::Port(controller) => {
                let call = tokio::time::timeout(self.timeout, controller.post_bytes(api::TENANT, signed.encode()?));
                match call.await {
                    Err(_) | Ok(Err(EnrollError::NoAnswer { .. })) => {
                        return Err(advised(RequestError::Timeout, is_change));
                    }
                    Ok(body) => decode_answer(&body?)?,
                }
            }
        };
        response.map_err(|refusal| anyhow::anyhow!("refused: {}", escape(refusal.as_bytes())))
    }
}

fn advised(error: RequestError, is_change: bool) -> anyhow::Error {
    if is_change && may_have_arrived(&error) {
        return outcome_unknown("the change", error, "'glocal tenant diff' with the same file shows if it is in force");
    }
    let error = match error {
        RequestError::NoResponders(_) => anyhow::anyhow!("no broker takes requests about this tenant's rules"),
        RequestError::Timeout => error.into(),
        other => return other.into(),
    };
    let hint = "the plan must list 'administrators' of the tenant and a 'resigner', usually the controller, that serves it; that broker must be up";
    with_hint(error, hint)
}
