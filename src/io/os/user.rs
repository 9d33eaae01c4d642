//! Describes the Unix user behind this process or a local socket, for the audit log.

use std::fmt::Write as _;

/// Login id of a process that belongs to no login, such as a service.
const NO_LOGIN: u32 = u32::MAX;

/// Returns the user who has started this process, such as `user root (uid 0), through sudo by alice (uid 1000)`.
#[must_use]
pub fn of_this_process() -> String {
    // `/proc/self/status` describes the main thread. The calling thread may have switched to the user who owns a
    // directory.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let real_uid = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next()?.parse().ok());
    let uid = real_uid.unwrap_or_else(|| rustix::process::getuid().as_raw());
    let sudo = std::env::var("SUDO_USER").ok().zip(std::env::var("SUDO_UID").ok().and_then(|id| id.parse().ok()));
    describe(uid, sudo, login_of("self"))
}

/// Returns the user at the other end of a local socket.
pub fn of_peer(socket: &tokio::net::UnixStream) -> String {
    let Ok(peer) = socket.peer_cred() else { return "an unknown user of this machine".to_owned() };
    describe(peer.uid(), None, peer.pid().and_then(|pid| login_of(&pid.to_string())))
}

/// Returns the user who has logged in. The kernel keeps this id through sudo and su, and no variable changes it.
fn login_of(process: &str) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/proc/{process}/loginuid")).ok()?;
    text.trim().parse().ok().filter(|uid| *uid != NO_LOGIN)
}

fn describe(uid: u32, sudo: Option<(String, u32)>, login: Option<u32>) -> String {
    let mut text = format!("user {}", format_user(uid));
    // Writing to a string never fails.
    if let Some((name, uid)) = &sudo {
        let _ = write!(text, ", through sudo by {name} (uid {uid})");
    }
    let invoking_uid = match &sudo {
        Some((_, sudo_uid)) => *sudo_uid,
        None => uid,
    };
    if let Some(login) = login
        && login != invoking_uid
    {
        let _ = write!(text, ", logged in as {}", format_user(login));
    }
    text
}

/// Formats a user with the name from `/etc/passwd`. A statically linked binary cannot query a directory service, so
/// other users appear only by their uid.
fn format_user(uid: u32) -> String {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(&uid.to_string()));
    match line.and_then(|line| line.split(':').next()) {
        Some(name) => format!("{name} (uid {uid})"),
        None => format!("uid {uid}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_named_unless_it_repeats_the_user_or_the_caller_of_sudo() {
        let alice = || Some(("alice".to_owned(), 70_001));
        assert_eq!(describe(0, None, Some(0)), "user root (uid 0)");
        assert_eq!(describe(0, None, Some(70_002)), "user root (uid 0), logged in as uid 70002");
        assert_eq!(describe(0, alice(), Some(70_001)), "user root (uid 0), through sudo by alice (uid 70001)");
        assert!(describe(0, alice(), Some(70_002)).ends_with("by alice (uid 70001), logged in as uid 70002"));
    }
}
