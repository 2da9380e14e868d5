//! Signed requests to Amazon Route 53.

use bytes::Bytes;
use concoord_aws::{KeySources, Service, Settings, SystemAccess, with_causes};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use percent_encoding::utf8_percent_encode;
use reqsign_aws_v4::constants::{AWS_QUERY_ENCODE_SET, X_AMZ_CONTENT_SHA_256};
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::Signer;
use reqsign_core::hash::hex_sha256;

use crate::endpoint::Endpoint;
use crate::refusal::{RequestError, refusal};

/// A client of Route 53 for this account's partition of AWS.
#[derive(Debug)]
pub(crate) struct Aws {
    url: String,
    system: SystemAccess,
    signer: Signer<Credential>,
}

impl Aws {
    /// Reads the settings, like the tools of AWS.
    pub(crate) async fn new() -> Result<Self, String> {
        let system = SystemAccess::load().await?;
        if !system.has_host_authorities() && system.bundle().is_empty() {
            return Err("this host has no certificate authorities: install ca-certificates".into());
        }
        let context = system.context();
        let Endpoint { url, signing_region } = Endpoint::new(&Settings::load(&context).await);
        let keys = KeySources::new(&system, Service::Route53);
        let signer = Signer::new(context, keys, RequestSigner::new("route53", signing_region));
        Ok(Self { url, system, signer })
    }

    /// Sends a request; returns the body of a successful response.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: String,
    ) -> Result<String, RequestError> {
        let request = self.sign(method, path, query, body).await.map_err(RequestError::Lasting)?;
        let response = self.system.send(request).await.map_err(RequestError::Temporary)?;
        let text = String::from_utf8_lossy(response.body());
        if response.status().is_success() {
            Ok(text.into_owned())
        } else {
            Err(refusal(response.status(), &text))
        }
    }

    async fn sign(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: String,
    ) -> Result<Request<Bytes>, String> {
        let query: Vec<String> = query
            .iter()
            .map(|(name, value)| {
                format!("{name}={}", utf8_percent_encode(value, &AWS_QUERY_ENCODE_SET))
            })
            .collect();
        let url = format!("{}/2013-04-01/{path}?{}", self.url, query.join("&"));
        let hash = hex_sha256(&self.system, body.as_bytes()).map_err(|error| error.to_string())?;
        let request = Request::builder()
            .method(method)
            .uri(url.trim_end_matches('?'))
            .header(X_AMZ_CONTENT_SHA_256, hash)
            .header(CONTENT_TYPE, "text/xml")
            .body(Bytes::from(body))
            .map_err(|error| format!("AWS_ENDPOINT_URL or --hosted-zone is wrong: {error}"))?;
        let (mut head, body) = request.into_parts();
        // This also finds the keys, which may take long.
        self.signer.sign(&mut head, None).await.map_err(|error| with_causes(&error))?;
        Ok(Request::from_parts(head, body))
    }
}
