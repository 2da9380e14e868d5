//! The HTTP proxy for a URL: that of `https_proxy` or `http_proxy`, unless `no_proxy` lists the
//! host. The variables may also be in upper case.

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// Returns the proxy for a request to `target`. `variable` reads the environment.
pub(crate) fn find_proxy(
    target: &Uri,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Intercept>, String> {
    let in_any_case = |name: &str| variable(name).or_else(|| variable(&name.to_uppercase()));
    let name = format!("{}_proxy", target.scheme_str().unwrap_or_default());
    let Some(url) = in_any_case(&name) else { return Ok(None) };
    let exempt = in_any_case("no_proxy").unwrap_or_default();
    // Don't repeat the value, which may contain a password.
    let invalid = || format!("write {} as http://HOST:PORT", name.to_uppercase());
    let matcher = Matcher::builder().all(url.trim()).no(exempt).build_strict();
    match matcher.map_err(|_| invalid())?.intercept(target) {
        Some(proxy) if !is_usable(proxy.uri()) => Err(invalid()),
        proxy => Ok(proxy),
    }
}

/// An `@` is left in the URL if the password has one. Errors would then show a part of the password.
fn is_usable(url: &Uri) -> bool {
    matches!(url.scheme_str(), Some("http" | "https")) && !url.to_string().contains('@')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(target: &str, variables: &[(&str, &str)]) -> Result<Option<Intercept>, String> {
        let variable = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        find_proxy(&target.parse().unwrap(), variable)
    }

    #[test]
    fn scheme_selects_the_variable_and_lower_case_wins() {
        let variables = [("HTTP_PROXY", "a:1"), ("HTTPS_PROXY", "b:2"), ("https_proxy", "c:3 ")];
        let url = |target| find(target, &variables).unwrap().unwrap().uri().clone();
        assert_eq!(url("http://aws.example"), "http://a:1/");
        assert_eq!(url("https://aws.example"), "http://c:3/");
        assert!(find("https://aws.example", &variables[..1]).unwrap().is_none());
    }

    #[test]
    fn no_proxy_lists_hosts_domains_and_ranges() {
        for (target, list, expected) in [
            ("https://route53.aws.example", "other, AWS.example", true),
            ("https://route53.aws.example", ".aws.example", true),
            ("https://route53.aws.example", "*", true),
            ("https://[::1]:80", "localhost,::1", true),
            ("https://192.0.2.7", "192.0.2.0/24", true),
            ("https://route53.aws.example", "ws.example,,aws.example:80", false),
            ("https://route53.aws.example", "", false),
        ] {
            let proxy = find(target, &[("https_proxy", "a:1"), ("NO_PROXY", list)]).unwrap();
            assert_eq!(proxy.is_none(), expected, "{list}");
        }
    }

    #[test]
    fn password_goes_only_into_the_header() {
        let with = |value| find("https://aws.example", &[("HTTPS_PROXY", value)]);
        let proxy = with("https://me:p%40ss@proxy:3128/").unwrap().unwrap();
        assert_eq!(proxy.uri(), "https://proxy:3128/");
        assert_eq!(proxy.basic_auth().unwrap(), "Basic bWU6cEBzcw==");
        for invalid in ["socks5://me:secret@proxy", "http://me:secret@no host"] {
            assert_eq!(with(invalid).unwrap_err(), "write HTTPS_PROXY as http://HOST:PORT");
        }
        let shown = format!("{:?}", with("http://me:top@secret@proxy"));
        assert!(!shown.contains("secret"), "{shown}");
    }
}
