//! The HTTP proxy for a URL: that of `https_proxy` or `http_proxy`, unless `no_proxy` lists the
//! host. The variables may also be in upper case.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;

#[derive(Debug)]
pub(crate) struct Proxy {
    /// Without user and password.
    pub(crate) url: Uri,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<HeaderValue>,
}

impl Proxy {
    /// Returns the proxy for a request to `target`. `variable` reads the environment.
    pub(crate) fn find(
        target: &Uri,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let in_any_case = |name: &str| variable(name).or_else(|| variable(&name.to_uppercase()));
        let name = format!("{}_proxy", target.scheme_str().unwrap_or_default());
        let exempt = in_any_case("no_proxy").unwrap_or_default();
        let Some(text) = in_any_case(&name).filter(|_| !is_listed(target, &exempt)) else {
            return Ok(None);
        };
        // Don't repeat the value, which may contain a password.
        let invalid = || format!("write {} as http://HOST:PORT", name.to_uppercase());
        Self::parse(text.trim()).map(Some).ok_or_else(invalid)
    }

    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (user, host) =
            rest.rsplit_once('@').map_or((None, rest), |(it, host)| (Some(it), host));
        let url: Uri = format!("{scheme}://{host}").parse().ok()?;
        let authorization = user.map(|user| {
            let colon = if user.contains(':') { "" } else { ":" };
            let decoded: Vec<u8> = percent_decode_str(user).chain(colon.bytes()).collect();
            let value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(decoded)));
            value.expect("base64 is ASCII")
        });
        matches!(url.scheme_str(), Some("http" | "https")).then_some(Self { url, authorization })
    }
}

/// Whether a list in the format of `no_proxy` has the host of a URL, or a domain above it.
fn is_listed(target: &Uri, list: &str) -> bool {
    let host = target.host().unwrap_or_default().to_lowercase();
    let default_port = if target.scheme_str() == Some("https") { 443 } else { 80 };
    let with_port = format!(".{host}:{}", target.port_u16().unwrap_or(default_port));
    let without_port = format!(".{}", host.trim_matches(['[', ']']));
    list.to_lowercase().split([',', ' ']).any(|entry| {
        let suffix = format!(".{}", entry.trim_start_matches(['*', '.']));
        entry == "*" || without_port.ends_with(&suffix) || with_port.ends_with(&suffix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(target: &str, variables: &[(&str, &str)]) -> Result<Option<Proxy>, String> {
        let variable = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        Proxy::find(&target.parse().unwrap(), variable)
    }

    #[test]
    fn scheme_selects_the_variable_and_lower_case_wins() {
        let variables = [("HTTP_PROXY", "a:1"), ("HTTPS_PROXY", "b:2"), ("https_proxy", "c:3 ")];
        let url = |target| find(target, &variables).unwrap().unwrap().url;
        assert_eq!(url("http://aws.example"), "http://a:1/");
        assert_eq!(url("https://aws.example"), "http://c:3/");
        assert!(find("https://aws.example", &variables[..1]).unwrap().is_none());
    }

    #[test]
    fn no_proxy_lists_hosts_and_domains() {
        for (target, list, expected) in [
            ("https://route53.aws.example", "other, AWS.example", true),
            ("https://route53.aws.example", ".aws.example", true),
            ("https://route53.aws.example", "*.aws.example", true),
            ("https://route53.aws.example", "route53.aws.example:443", true),
            ("https://route53.aws.example", "*", true),
            ("http://[::1]:80", "localhost,::1", true),
            ("https://route53.aws.example", "ws.example,,aws.example:80", false),
            ("https://route53.aws.example", "", false),
        ] {
            assert_eq!(is_listed(&target.parse().unwrap(), list), expected, "{list}");
        }
    }

    #[test]
    fn password_goes_only_into_the_header() {
        let with = |value| find("https://aws.example", &[("HTTPS_PROXY", value)]);
        let proxy = with("https://me:p%40ss@proxy:3128/").unwrap().unwrap();
        assert_eq!(proxy.url, "https://proxy:3128/");
        assert_eq!(proxy.authorization.unwrap(), "Basic bWU6cEBzcw==");
        for invalid in ["socks5://me:secret@proxy", "http://me:secret@no host"] {
            assert_eq!(with(invalid).unwrap_err(), "write HTTPS_PROXY as http://HOST:PORT");
        }
    }
}
