//! Converts errors of AWS to messages with advice.

use concoord_aws::excerpt;
use http::StatusCode;
use quick_xml::de::from_str;
use serde::Deserialize;

/// Why a request failed, with a sentence for operators.
#[derive(Debug)]
pub(crate) enum RequestError {
    /// The same request may succeed later.
    Temporary(String),
    /// The keys may change the zone, but the changes do not fit its records.
    InvalidBatch(String),
    /// An operator has to act.
    Lasting(String),
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> Self {
        let (RequestError::Temporary(text)
        | RequestError::InvalidBatch(text)
        | RequestError::Lasting(text)) = error;
        text
    }
}

/// The body of a response that reports an error, in both forms that Route 53 has.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse {
    #[serde(default)]
    error: ErrorDetails,
    /// Why a batch was refused.
    messages: Option<Messages>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorDetails {
    code: String,
    message: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Messages {
    message: Vec<String>,
}

/// Interprets an error response.
pub(crate) fn refusal(status: StatusCode, body: &str) -> RequestError {
    let ErrorResponse { error, messages } = from_str(body).unwrap_or_default();
    let ErrorDetails { mut code, mut message } = error;
    if let Some(messages) = messages {
        code = "InvalidChangeBatch".into();
        message = messages.message.join("; ");
    }
    let message = excerpt(&message);
    let advice = match code.as_str() {
        "InvalidClientTokenId" | "UnrecognizedClientException" | "InvalidAccessKeyId" => {
            "store another key id with `concoord route53id`, or change it where the keys come from"
        }
        "SignatureDoesNotMatch" | "InvalidSignatureException" | "IncompleteSignature" => {
            "store the secret key again with `concoord route53key -`, and check the clock of this \
             host"
        }
        "ExpiredToken" | "ExpiredTokenException" | "RequestExpired" | "RequestTimeTooSkewed" => {
            "renew the keys, and check the clock of this host"
        }
        "NoSuchHostedZone" => "name the hosted zone with --hosted-zone",
        "InvalidChangeBatch" => "another program may have changed the records at the same time",
        "" => "if the endpoint is not Route 53, check AWS_ENDPOINT_URL and proxies",
        _ if status == StatusCode::FORBIDDEN => {
            "allow these keys route53:ListHostedZonesByName, and for the zone \
             route53:ListResourceRecordSets and route53:ChangeResourceRecordSets; `concoord \
             route53` also needs route53:GetChange"
        }
        _ => "a later attempt may succeed",
    };
    let what = if code.is_empty() { status.to_string() } else { format!("{code} ({message})") };
    let text = format!("Route 53 answered {what}: {advice}");
    match code.as_str() {
        "InvalidChangeBatch" | "InvalidInput" => RequestError::InvalidBatch(text),
        "Throttling" | "PriorRequestNotComplete" => RequestError::Temporary(text),
        _ if status.is_server_error() => RequestError::Temporary(text),
        _ => RequestError::Lasting(text),
    }
}
