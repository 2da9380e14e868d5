//! Where Route 53 is. Each partition of AWS has one Route 53 for all of its regions.
//!
//! Source: the endpoint rules of botocore 1.45.

use concoord_aws::Settings;
use http::Uri;

/// The address of Route 53, and the region that its signatures name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Without a slash at its end.
    pub(crate) url: String,
    pub(crate) signing_region: &'static str,
}

struct Partition {
    /// How the names of its regions begin.
    prefix: &'static str,
    signing_region: &'static str,
    /// The domains of the endpoints for IPv4, and for both IPv4 and IPv6.
    domains: [&'static str; 2],
}

const COMMERCIAL: Partition = partition("", "us-east-1", ["amazonaws.com", "global.api.aws"]);

const OTHERS: [Partition; 7] = [
    partition("cn-", "cn-northwest-1", ["amazonaws.com.cn", "global.api.amazonwebservices.com.cn"]),
    partition("eusc-", "eusc-de-east-1", ["amazonaws.eu", "global.api.amazonwebservices.eu"]),
    partition("us-gov-", "us-gov-west-1", ["us-gov.amazonaws.com", "us-gov.api.aws"]),
    partition("us-iso-", "us-iso-east-1", ["c2s.ic.gov", "api.aws.ic.gov"]),
    partition("us-isob-", "us-isob-east-1", ["sc2s.sgov.gov", "api.aws.scloud"]),
    partition("eu-isoe-", "eu-isoe-west-1", ["cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"]),
    partition("us-isof-", "us-isof-south-1", ["csp.hci.ic.gov", "api.aws.hci.ic.gov"]),
];

const fn partition(
    prefix: &'static str,
    signing_region: &'static str,
    domains: [&'static str; 2],
) -> Partition {
    Partition { prefix, signing_region, domains }
}

impl Endpoint {
    pub(crate) fn new(settings: &Settings) -> Self {
        let region = settings.region().unwrap_or_default();
        let of_region = OTHERS.iter().find(|it| region.starts_with(it.prefix));
        let of_region = of_region.unwrap_or(&COMMERCIAL);
        let given = ["AWS_ENDPOINT_URL_ROUTE_53", "AWS_ENDPOINT_URL"];
        if let Some(url) = given.iter().find_map(|name| settings.variable(name)) {
            let host = url.parse::<Uri>().ok().and_then(|url| Some(url.host()?.to_lowercase()));
            let of_host =
                host.and_then(|host| OTHERS.iter().chain([&COMMERCIAL]).find(|it| it.has(&host)));
            let signing_region = of_host.unwrap_or(of_region).signing_region;
            return Self { url: url.trim_end_matches('/').into(), signing_region };
        }
        let [ipv4, dual_stack] = of_region.domains;
        let domain = if settings.is_on("use_dualstack_endpoint") { dual_stack } else { ipv4 };
        // The only endpoints of GovCloud are those for FIPS.
        let is_fips = settings.is_on("use_fips_endpoint") && of_region.prefix != "us-gov-";
        let url = format!("https://route53{}.{domain}", if is_fips { "-fips" } else { "" });
        Self { url, signing_region: of_region.signing_region }
    }
}

impl Partition {
    /// Whether a host is an endpoint of this partition's Route 53.
    fn has(&self, host: &str) -> bool {
        let domain = host.strip_prefix("route53.").or_else(|| host.strip_prefix("route53-fips."));
        domain.is_some_and(|domain| self.domains.contains(&domain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URL and the signing region for these variables.
    fn endpoint(variables: &[(&str, &str)]) -> String {
        let Endpoint { url, signing_region } = Endpoint::new(&Settings::of(variables));
        format!("{url} {signing_region}")
    }

    #[test]
    fn region_selects_the_endpoint_of_its_partition() {
        assert_eq!(endpoint(&[]), "https://route53.amazonaws.com us-east-1");
        for (region, expected) in [
            ("eu-west-1", "amazonaws.com us-east-1"),
            ("cn-north-1", "amazonaws.com.cn cn-northwest-1"),
            ("us-gov-east-1", "us-gov.amazonaws.com us-gov-west-1"),
            ("eusc-de-east-1", "amazonaws.eu eusc-de-east-1"),
            ("us-iso-west-1", "c2s.ic.gov us-iso-east-1"),
            ("us-isob-east-1", "sc2s.sgov.gov us-isob-east-1"),
            ("eu-isoe-west-1", "cloud.adc-e.uk eu-isoe-west-1"),
            ("us-isof-east-1", "csp.hci.ic.gov us-isof-south-1"),
        ] {
            for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
                assert_eq!(endpoint(&[(name, region)]), format!("https://route53.{expected}"));
            }
        }
    }

    #[test]
    fn fips_and_dual_stack_have_their_own_endpoints() {
        for (region, fips, dual_stack, expected) in [
            ("eu-west-1", "true", "false", "route53-fips.amazonaws.com us-east-1"),
            ("eu-west-1", "false", "True", "route53.global.api.aws us-east-1"),
            ("eu-west-1", "true", "true", "route53-fips.global.api.aws us-east-1"),
            ("us-gov-east-1", "true", "false", "route53.us-gov.amazonaws.com us-gov-west-1"),
            ("us-gov-east-1", "true", "true", "route53.us-gov.api.aws us-gov-west-1"),
        ] {
            let variables = [
                ("AWS_REGION", region),
                ("AWS_USE_FIPS_ENDPOINT", fips),
                ("AWS_USE_DUALSTACK_ENDPOINT", dual_stack),
            ];
            assert_eq!(endpoint(&variables), format!("https://{expected}"));
        }
    }

    #[test]
    fn given_endpoint_is_signed_for_its_partition_or_else_for_that_of_the_region() {
        for (url, region, expected) in [
            ("https://route53.amazonaws.eu", "eu-west-1", "eusc-de-east-1"),
            ("https://route53.us-gov.api.aws", "eu-west-1", "us-gov-west-1"),
            ("https://route53-fips.amazonaws.com", "cn-north-1", "us-east-1"),
            ("http://127.0.0.1:4566", "us-iso-west-1", "us-iso-east-1"),
        ] {
            let variables = [("AWS_ENDPOINT_URL", &*format!("{url}/")), ("AWS_REGION", region)];
            assert_eq!(endpoint(&variables), format!("{url} {expected}"));
        }
    }
}
