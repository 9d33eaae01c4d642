//! Rate limits for commands of sessions other than publishes: subscribe, unsubscribe and ping.
//!
//! Each costs the broker more than its few bytes, and a change of interest costs other brokers as well. The limits are
//! far above the needs of honest clients. A session at its limit waits and is not refused.

use parking_lot::Mutex;

use super::TokenBucket;
use crate::limits::{
    SESSION_COMMANDS_BURST, SESSION_COMMANDS_PER_S, TENANT_COMMANDS_BURST, TENANT_COMMANDS_PER_S, TENANT_COMMANDS_STEP,
    TENANT_NOTICES_BURST, TENANT_NOTICES_PER_S,
};
use crate::time::Time;

/// Rate limit for commands of all sessions of one tenant on one broker.
#[derive(Debug)]
pub struct TenantCommands {
    commands: Mutex<TokenBucket>,
    /// Separate limit for notices about listeners. One command can cause thousands of notices, and the broker sends
    /// them again periodically.
    notices: Mutex<TokenBucket>,
}

impl TenantCommands {
    /// Takes a token for one notice about a listener. Returns false if the notice must wait.
    #[must_use]
    pub fn pay_notice(&self, now: Time) -> bool {
        self.notices.lock().take(1, now).is_ok()
    }
}

impl Default for TenantCommands {
    fn default() -> Self {
        Self {
            commands: Mutex::new(TokenBucket::new(TENANT_COMMANDS_PER_S, TENANT_COMMANDS_BURST, Time(0))),
            notices: Mutex::new(TokenBucket::new(TENANT_NOTICES_PER_S, TENANT_NOTICES_BURST, Time(0))),
        }
    }
}

/// Rate limit for commands of one session.
#[derive(Debug)]
pub struct SessionCommands {
    own: TokenBucket,
    /// Tokens taken from the tenant's bucket and not used yet.
    stock: u64,
}

impl SessionCommands {
    /// Returns the full bucket of a new session.
    #[must_use]
    pub fn new(now: Time) -> Self {
        Self { own: TokenBucket::new(SESSION_COMMANDS_PER_S, SESSION_COMMANDS_BURST, now), stock: 0 }
    }

    /// Takes a token for one command.
    ///
    /// # Errors
    /// The time at which the session must retry. No token was taken in that case.
    pub fn pay(&mut self, tenant: &TenantCommands, now: Time) -> Result<(), Time> {
        self.own.take(1, now).map_err(|micros| now.plus_micros(micros))?;
        if self.stock == 0 {
            if let Err(micros) = tenant.commands.lock().take(TENANT_COMMANDS_STEP, now) {
                self.own.refund(1);
                return Err(now.plus_micros(micros));
            }
            self.stock = TENANT_COMMANDS_STEP;
        }
        self.stock -= 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SESSION_SUBSCRIPTIONS_MAX;

    /// Sends commands until the session must wait. Returns their number, and the time at which the session may
    /// continue.
    fn spend(session: &mut SessionCommands, tenant: &TenantCommands, now: Time) -> (u64, Time) {
        (0..).find_map(|count| session.pay(tenant, now).err().map(|until| (count, until))).unwrap()
    }

    #[test]
    fn a_session_waits_for_its_own_rate_and_is_granted_then() {
        let mut session = SessionCommands::new(Time(0));
        let tenant = TenantCommands::default();
        let (count, until) = spend(&mut session, &tenant, Time(0));
        assert_eq!((count, until), (SESSION_COMMANDS_BURST, Time(1_000_000 / SESSION_COMMANDS_PER_S)));
        assert!(count >= 2 * SESSION_SUBSCRIPTIONS_MAX as u64, "a full session that reconnects does not wait");
        assert_eq!(session.pay(&tenant, until), Ok(()));
    }

    #[test]
    fn many_sessions_wait_for_their_tenants_rate() {
        let tenant = TenantCommands::default();
        let granted: u64 = (0..20).map(|_| spend(&mut SessionCommands::new(Time(0)), &tenant, Time(0)).0).sum();
        assert_eq!(granted, TENANT_COMMANDS_BURST);
        let (_, until) = spend(&mut SessionCommands::new(Time(0)), &tenant, Time(0));
        assert_eq!(SessionCommands::new(Time(0)).pay(&tenant, until), Ok(()));
    }
}
