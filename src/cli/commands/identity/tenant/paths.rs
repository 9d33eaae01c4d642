//! Checks how `confine_sites` in a tenant file affects the tenant's brokers: which paths it removes, and which brokers
//! stay unconfined.

use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_core::access::bundle::Section;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::ConfinementEffects;
use glocal_fabric::safeguard::{Consent, Hazard};

use crate::shared::connection::connect::connect;
use crate::shared::connection::inquire::Inquirer;
use crate::shared::control::consent::refused;
use crate::shared::control::desk::AdminSession;
use crate::shared::terminal::output::{complain, escape};

/// Timeout for a broker's response.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Refuses a file that disconnects brokers from the tenant, unless the user accepts that, or the file also revokes
/// certificates.
pub(super) async fn check(
    session: &AdminSession,
    options: &ConnectOptions,
    (before, after): (&Section, &Section),
    consent: &Consent,
) -> anyhow::Result<()> {
    if !after.confines_sites() || before.rules == after.rules {
        return Ok(());
    }
    let effects = match session.confinement_effects().await {
        Some(effects) => Some(effects),
        None => ask_broker(options).await.ok(),
    };
    let Some(effects) = effects else {
        complain("note", "the paths behind sites were not checked, because no broker answered");
        return Ok(());
    };
    let cut_off: Vec<_> = effects.cut_off.iter().map(|paths| escape(paths.as_bytes())).collect();
    let revokes = before.missing_revocations(&after.revocations).next().is_some();
    if !effects.is_in_force && !revokes {
        let hazards = cut_off.iter().map(|paths| Hazard::CutsOff(session.tenant.clone(), paths.clone()));
        consent.check(hazards.collect()).map_err(|hazards| refused(&hazards))?;
    }
    for paths in &cut_off {
        complain("warning", &format!("confine_sites cuts off {paths}"));
    }
    if let Some(text) = &effects.unconfined {
        complain("warning", &escape(text.as_bytes()));
    }
    if let Some(text) = &effects.relays {
        complain("note", &escape(text.as_bytes()));
    }
    Ok(())
}

async fn ask_broker(options: &ConnectOptions) -> anyhow::Result<ConfinementEffects> {
    let client = connect(options.clone()).await?;
    let inquirer = Inquirer::new(client.clone(), TIMEOUT);
    let effects = async { inquirer.open_inbox(None).await?.ask(None, Question::Confinement).await }.await;
    client.close().await;
    effects
}
