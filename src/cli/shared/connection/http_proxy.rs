//! HTTP proxy settings of a saved connection (*context*) or of `glocal join`: their flags, their defaults from the
//! environment, and their saved form.
//!
//! A saved URL never contains a password, so no command can print one.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use glocal_client::dial::Proxy;
use glocal_core::name::HostPort;
use glocal_fabric::plan::loopback;
use serde::Serialize;

use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::output::note;

/// Name of the private file in which a join keeps the password.
pub(crate) const PASSWORD_FILE: &str = "proxy.password";
/// Value of `--proxy` that overrides the environment.
const NONE: &str = "none";
/// Hosts that every join dials without its proxy, unless the controller itself is on loopback.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// Flags of a proxy.
#[derive(Clone, Default, clap::Args)]
#[command(next_help_heading = "Proxy")]
pub(crate) struct ProxyArgs {
    /// HTTP proxy, such as `http://proxy.internal:3128` or `http://USER@proxy.internal:3128`; or 'none'.
    // A parser's error would repeat the URL with its password.
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// File with the password of the proxy's user.
    #[arg(long, value_name = "FILE")]
    proxy_password_file: Option<PathBuf>,
    /// Comma-separated hosts, domains and networks that are dialled without the proxy.
    #[arg(long, value_name = "HOSTS")]
    no_proxy: Option<String>,
}

impl std::fmt::Debug for ProxyArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProxyArgs").finish_non_exhaustive()
    }
}

/// Proxy settings as stored in a context or in a broker's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ProxyKeys {
    pub(crate) proxy: Option<String>,
    pub(crate) proxy_password_file: Option<PathBuf>,
    pub(crate) no_proxy: Option<String>,
}

impl ProxyArgs {
    /// Returns true if `--proxy` is given, and differs from the `known` proxy.
    pub(crate) fn contradicts(&self, known: Option<&Proxy>) -> bool {
        let Some(url) = &self.proxy else { return false };
        let given = if disables_proxy(url) { None } else { Proxy::parse(url).ok() };
        given.as_ref().map(Proxy::to_string) != known.map(Proxy::to_string)
    }

    /// Returns true if `--no-proxy` names an exception that the `known` proxy lacks.
    pub(crate) fn has_other_exceptions(&self, known: Option<&Proxy>) -> bool {
        let Some((given, known)) = self.no_proxy.as_ref().zip(known) else { return false };
        let is_known = |entry: &str| known.exceptions().split(',').any(|known| known.trim() == entry);
        given.split(',').map(str::trim).any(|entry| !entry.is_empty() && !is_known(entry))
    }

    /// Returns true if the flags give a password. Its value is not compared, because the file may be a pipe, which can
    /// be read only once.
    pub(crate) fn has_password(&self) -> bool {
        let in_url = self.proxy.as_deref().is_some_and(|url| Proxy::parse(url).is_ok_and(|proxy| proxy.has_password()));
        in_url || self.proxy_password_file.is_some()
    }

    /// Returns the settings for `glocal context add`, which ignores the environment.
    pub(crate) fn keys(&self) -> anyhow::Result<ProxyKeys> {
        self.check_exceptions()?;
        let keys = ProxyKeys {
            proxy: self.proxy.clone().filter(|url| !disables_proxy(url)),
            proxy_password_file: self.proxy_password_file.as_deref().map(std::path::absolute).transpose()?,
            no_proxy: self.no_proxy.clone(),
        };
        let proxy = keys.proxy().map_err(|error| usage(format!("{error:#}"), "see docs/operate/firewalls.md"))?;
        Ok(ProxyKeys { proxy: proxy.as_ref().map(Proxy::to_string), ..keys })
    }

    /// Returns the proxy for a join at `controller`, and prints where the setting came from. If neither flags nor
    /// environment variables select a proxy, the `saved` proxy is used.
    pub(crate) fn for_join(
        &self,
        controller: &HostPort,
        saved: impl FnOnce() -> Option<Proxy>,
    ) -> anyhow::Result<Option<Proxy>> {
        let chosen = self.choose(controller, &|name| std::env::var(name).ok())?;
        let has_flags = self.proxy.is_some() || self.no_proxy.is_some();
        let (source, proxy) = if let Some(chosen) = chosen {
            chosen
        } else if let Some(proxy) = saved()
            && !has_flags
        {
            ("the configuration of this machine's broker", proxy)
        } else {
            return Ok(None);
        };
        let proxy = proxy.load_password().hint("the file must have the password in one line; the token is not used")?;
        let exceptions = proxy.exceptions();
        let except = if exceptions.is_empty() { String::new() } else { format!(", except for {exceptions}") };
        note(&format!("Using the proxy {proxy} from {source}{except}."));
        Ok(Some(proxy))
    }

    /// Returns the name of the flag or environment variable that selects a proxy, and the proxy.
    fn choose(
        &self,
        controller: &HostPort,
        environment: Environment<'_>,
    ) -> anyhow::Result<Option<(&'static str, Proxy)>> {
        self.check_exceptions()?;
        let inherited = variable(environment, ["no_proxy", "NO_PROXY"]).map(|(_, hosts)| hosts).unwrap_or_default();
        let exceptions = self.no_proxy.as_ref().unwrap_or(&inherited);
        let is_excepted = Proxy::is_exception(exceptions, controller.host(), controller.port());
        let is_local = loopback(controller.host()).is_some();
        let found = match &self.proxy {
            Some(url) if disables_proxy(url) => None,
            Some(url) => Some(("--proxy", url.clone())),
            None if is_local || is_excepted => None,
            None => variable(environment, ["https_proxy", "HTTPS_PROXY"]),
        };
        let Some((source, url)) = found else {
            if self.proxy_password_file.is_some() {
                return Err(usage("--proxy-password-file needs a proxy", "pass --proxy"));
            }
            return Ok(None);
        };

        let refuse = |error| usage(format!("{source}: {error}"), "pass --proxy http://HOST:PORT, or --proxy none");
        let mut proxy = Proxy::parse(&url).map_err(refuse)?;
        if let Some(file) = &self.proxy_password_file {
            proxy = proxy.password_file(file).map_err(refuse)?;
        }
        // Ignore an inherited `NO_PROXY` that covers the controller, because it would override an explicit `--proxy`.
        if self.no_proxy.is_some() || !is_excepted {
            proxy = proxy.except(exceptions);
        }
        if !is_local {
            let lacks = |host: &&str| !exceptions.split(',').any(|known| known.trim() == *host);
            proxy = LOOPBACK.split(',').filter(lacks).fold(proxy, Proxy::except);
        }
        Ok(Some((source, proxy)))
    }

    fn check_exceptions(&self) -> anyhow::Result<()> {
        let checked = Proxy::check_exceptions(self.no_proxy.as_deref().unwrap_or_default());
        checked.map_err(|error| usage(format!("--no-proxy: {error}"), "see docs/operate/firewalls.md"))
    }
}

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the name and value of the first variable in `names` that is not empty. Callers list the lower-case name
/// first, as curl does.
fn variable(environment: Environment<'_>, names: [&'static str; 2]) -> Option<(&'static str, String)> {
    names.into_iter().find_map(|name| Some((name, environment(name).filter(|value| !value.trim().is_empty())?)))
}

/// Returns true if this value of `--proxy` disables the proxy.
pub(crate) fn disables_proxy(url: &str) -> bool {
    url.is_empty() || url.eq_ignore_ascii_case(NONE)
}

impl ProxyKeys {
    /// Returns the settings for `proxy`. Its password, if it has one, is stored in `password_file`.
    pub(crate) fn of(proxy: &Proxy, password_file: Option<PathBuf>) -> Self {
        let no_proxy = Some(proxy.exceptions().to_owned()).filter(|hosts| !hosts.is_empty());
        Self { proxy: Some(proxy.to_string()), proxy_password_file: password_file, no_proxy }
    }

    /// Returns the proxy, without reading its password.
    pub(crate) fn proxy(&self) -> anyhow::Result<Option<Proxy>> {
        let Some(url) = &self.proxy else {
            anyhow::ensure!(*self == Self::default(), "a password file or exceptions need a proxy");
            return Ok(None);
        };
        anyhow::ensure!(!disables_proxy(url), "proxy would name a host '{NONE}'; delete the key to use no proxy");
        let mut proxy = Proxy::parse(url)?.except(self.no_proxy.as_deref().unwrap_or_default());
        anyhow::ensure!(
            !proxy.has_password(),
            "the proxy's URL must have no password; put it into a file, and name that as proxy_password_file or --proxy-password-file"
        );
        if let Some(file) = &self.proxy_password_file {
            proxy = proxy.password_file(file)?;
        }
        Ok(Some(proxy))
    }
}

/// Copies the password into a file in `dir` that only its owner can read.
pub(crate) fn save_password(dir: &Path, password: &str) -> anyhow::Result<()> {
    let written = glocal_controller::directory::write(&dir.join(PASSWORD_FILE), format!("{password}\n").as_bytes());
    written.context("cannot keep the proxy's password")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(flag: Option<&str>, controller: &str, variables: &[(&str, &str)]) -> anyhow::Result<Option<String>> {
        let args = ProxyArgs { proxy: flag.map(str::to_owned), ..ProxyArgs::default() };
        let environment =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        let found = args.choose(&HostPort::parse(controller).unwrap(), &environment)?;
        Ok(found.map(|(source, proxy)| format!("{source} {proxy} {}", proxy.exceptions())))
    }

    #[test]
    fn a_flag_beats_the_variables_and_loopback_needs_the_flag() {
        let upper = ("HTTPS_PROXY", "upper:1");
        for (flag, controller, variables, expected) in [
            (None, "hq:1", &[][..], None),
            (None, "hq:1", &[upper, ("https_proxy", "")], Some("HTTPS_PROXY http://upper:1 localhost,127.0.0.0/8,::1")),
            (
                None,
                "hq:1",
                &[upper, ("https_proxy", "a:secret@lower:1/"), ("NO_PROXY", "::1, .internal")],
                Some("https_proxy http://a@lower:1 ::1, .internal,localhost,127.0.0.0/8"),
            ),
            (None, "hq.internal:1", &[("HTTPS_PROXY", "socks5://p:1"), ("no_proxy", ".internal")], None),
            (None, "localhost:1", &[upper], None),
            (None, "[::1]:1", &[upper], None),
            (Some("none"), "hq:1", &[upper], None),
            (Some("flag:1"), "127.0.0.1:1", &[upper, ("NO_PROXY", "*")], Some("--proxy http://flag:1 ")),
        ] {
            assert_eq!(chosen(flag, controller, variables).unwrap().as_deref(), expected, "{variables:?}");
        }
        let error = chosen(None, "hq:1", &[("HTTPS_PROXY", "socks5://a:secret@p:1")]).unwrap_err().to_string();
        assert!(
            error.starts_with("HTTPS_PROXY: ") && error.contains("socks5://") && !error.contains("secret"),
            "{error}"
        );
    }

    #[test]
    fn only_the_flag_is_refused_for_an_entry_that_covers_no_host() {
        assert!(chosen(Some("p:1"), "hq:1", &[("NO_PROXY", "<local>")]).is_ok());
        let no_proxy = Some(".lan,http://a:secret@hq".to_owned());
        let args = ProxyArgs { proxy: Some("p:1".to_owned()), no_proxy, ..ProxyArgs::default() };
        let at_join = args.choose(&HostPort::parse("hq:1").unwrap(), &|_| None).unwrap_err();
        for text in [at_join.to_string(), args.keys().unwrap_err().to_string()] {
            assert!(text.starts_with("--no-proxy: ") && text.contains("@hq") && !text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn a_context_takes_no_password_in_its_url() {
        let args = ProxyArgs { proxy: Some("a:secret@p:1".to_owned()), ..ProxyArgs::default() };
        let text = format!("{args:?} {:#}", args.keys().unwrap_err());
        assert!(text.contains("--proxy-password-file") && !text.contains("secret"), "{text}");
    }
}
