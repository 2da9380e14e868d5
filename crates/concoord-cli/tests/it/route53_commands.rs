//! `concoord route53`, and how it and the replicas find their keys and their way to AWS.

use std::fs;
use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::aws::{Answer, Aws, Moto, bare_environment, environment, error};
use crate::processes::{Host, bootstrap, concoord};

const DOMAIN: &str = "counterdomain.com";

struct Ran {
    code: i32,
    /// `Null` if the command printed nothing.
    json: Value,
    errors: String,
}

/// Runs `concoord route53` for the domain.
fn route53(env: &[(String, String)], arguments: &[&str]) -> Ran {
    let mut command = concoord(&[&["route53"], arguments, &["-n", DOMAIN, "--json"]].concat());
    let output = command.envs(env.iter().cloned()).output().unwrap();
    Ran {
        code: output.status.code().unwrap(),
        json: serde_json::from_slice(&output.stdout).unwrap_or_default(),
        errors: String::from_utf8(output.stderr).unwrap(),
    }
}

fn with(mut env: Vec<(String, String)>, more: &[(&str, &str)]) -> Vec<(String, String)> {
    env.extend(more.iter().map(|&(name, value)| (name.into(), value.into())));
    env
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn records_are_compared_written_and_deleted() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    // Moto refuses to delete these values in another order.
    moto.put(&zone, DOMAIN, "TXT", "\"z\"</Value></ResourceRecord><ResourceRecord><Value>\"a\"");
    moto.put(&zone, "www.counterdomain.com", "A", "192.0.2.1");
    let replica = Host::new().start(&[]);
    let (env, boot) = (environment(moto.address), bootstrap(&[&replica]));
    let run = |command| route53(&env, &[command, "-b", &boot, "--dns-ttl", "7"]);
    let ip = replica.address.ip().to_string();

    assert_eq!(route53(&env, &["clean"]).code, 8);
    let Ran { code, json: before, errors } = run("check");
    assert!(code == 1 && errors.contains("`concoord route53 sync`"), "{errors}");
    let changes = &before["changes"];
    let address =
        json!({ "action": "CREATE", "name": DOMAIN, "type": "A", "ttl": 7, "values": [ip] });
    assert!(changes.as_array().unwrap().contains(&address), "{changes}");
    let expected = json!({
        "domain": DOMAIN, "zone": zone, "written_by": null, "current": false, "changes": changes,
        "may_change": true,
    });
    assert_eq!(before, expected);
    assert_eq!(moto.values(&zone, DOMAIN, "A"), [""; 0]);

    let synced = run("sync");
    assert_eq!(synced.json, json!({ "changes": changes, "in_sync": true }), "{}", synced.errors);
    assert_eq!((synced.code, moto.values(&zone, DOMAIN, "A")), (0, vec![ip]));
    assert_eq!(run("sync").json, json!({ "changes": [], "in_sync": true }));
    let after = run("check");
    assert_eq!((after.code, &after.json["current"]), (0, &json!(true)), "{}", after.errors);
    assert!(after.json["written_by"].as_str().unwrap().starts_with("view 1 of cluster "));

    // The version of an earlier release has other parts.
    let version = format!("_concoord.{DOMAIN}");
    moto.put(&zone, &version, "TXT", "\"cluster=1 lineage=0 view=1 term=1\"");
    let cleaned = route53(&env, &["clean", "--hosted-zone", &zone]);
    assert_eq!((cleaned.code, &cleaned.json["in_sync"]), (0, &json!(true)), "{}", cleaned.errors);
    assert_eq!(moto.values(&zone, DOMAIN, "TXT"), ["\"a\"", "\"z\""]);
    assert_eq!(moto.values(&zone, "www.counterdomain.com", "A"), ["192.0.2.1"]);
    assert_eq!(run("check").json["changes"], *changes);

    // The commands keep the rules of replicas.
    moto.put(&zone, DOMAIN, "A", "192.0.2.1");
    let refused = run("sync");
    assert!(refused.code == 1 && refused.errors.contains("did not write"), "{}", refused.errors);
    moto.put_alias(&zone, DOMAIN);
    // Moto refuses to create a set as it was created once before, even after its deletion.
    moto.put(&zone, DOMAIN, "TXT", "\"b\"");
    let run = |command| route53(&env, &[command, "-b", &boot, "--dns-ttl", "8"]);
    for Ran { code, errors, .. } in [run("sync"), run("check")] {
        assert!(code == 1 && errors.contains("can't write counterdomain.com A: "), "{errors}");
    }
}

/// A Route 53 with an empty zone, that answers batches and questions about them in this order.
fn with_batch_answers(mut answers: Vec<Answer>) -> Aws {
    answers.reverse();
    Aws::start(move |request, _| {
        let zone = format!("<HostedZone><Id>Z1</Id><Name>{DOMAIN}.</Name></HostedZone>");
        if request.method == "POST" || request.target == "/2013-04-01/change/C1" {
            return answers.pop().unwrap();
        }
        Answer::Respond(
            200,
            format!("<R><HostedZones>{zone}</HostedZones><ResourceRecordSets/></R>"),
        )
    })
}

#[test]
fn commands_report_missing_permissions_and_wait_for_their_change() {
    let replica = Host::new().start(&[]);
    let boot = bootstrap(&[&replica]);
    let run = |command, timeout, answers| {
        let aws = with_batch_answers(answers);
        route53(&environment(aws.address), &[command, "-b", &boot, "--timeout", timeout])
    };
    let batch = |status| {
        let info = format!("<ChangeInfo><Id>/change/C1</Id><Status>{status}</Status></ChangeInfo>");
        Answer::Respond(200, format!("<R>{info}</R>"))
    };
    let denied = error(403, "AccessDenied", "User is not authorized.");
    let Ran { code, json, errors } = run("check", "60", vec![denied.clone()]);
    assert_eq!((code, &json["may_change"]), (1, &json!(false)));
    assert!(errors.contains("route53:ChangeResourceRecordSets"), "{errors}");
    for (answer, expected) in [
        (batch("INSYNC"), (0, true)),
        (batch("PENDING"), (0, false)),
        (error(400, "Throttling", "Rate exceeded"), (0, false)),
        (denied, (1, false)),
    ] {
        let Ran { code, json, errors } = run("sync", "0.1", vec![batch("PENDING"), answer]);
        assert_eq!((code, json["in_sync"].as_bool().unwrap()), expected, "{errors}");
    }
    let hangs = Aws::start(|_, _| Answer::Hang);
    let late = route53(&environment(hangs.address), &["check", "-b", &boot, "--timeout", "0.1"]);
    assert!(late.code == 1 && late.errors.contains("within 100ms"), "{}", late.errors);
    drop(replica);
    assert_eq!(run("sync", "60", vec![]).code, 5);
}

/// A container's agent at `/container` that gives keys, and a Route 53 without zones. All other
/// requests are denied.
fn with_agent() -> Aws {
    Aws::start(|request, _| match request.target.as_str() {
        "/container" => {
            let keys = json!({
                "AccessKeyId": "CONTAINER", "SecretAccessKey": "s", "Token": "t",
                "Expiration": "2099-01-01T00:00:00Z",
            });
            Answer::Respond(200, keys.to_string())
        }
        target if target.contains("/2013-04-01/") => {
            Answer::Respond(200, "<R><HostedZones/></R>".into())
        }
        _ => error(403, "AccessDenied", "not for you"),
    })
}

#[test]
fn configured_source_of_keys_that_fails_ends_the_search_with_its_error() {
    let folder = tempfile::tempdir().unwrap();
    let home = folder.path().to_str().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).unwrap();
        format!("{home}/{name}")
    };
    fs::create_dir(folder.path().join("concoord")).unwrap();
    file("concoord/CONFIG", "\u{feff}AWS_ACCESS_KEY_ID=OURS\r\n");
    let config = file(
        "config",
        "\u{feff}[profile half]\r\naws_access_key_id = H\r\n\
         [profile fails]\r\ncredential_process = sh -c \"echo locked >&2; exit 3\"\r\n\
         [profile empty]\r\nregion = eu-west-1\r\n\
         [profile missing]\r\ncredential_process = /nowhere/program\r\n",
    );
    let (invalid, token) = (file("invalid", "[default\n"), file("token", "token"));
    let login = file("login", "[default]\nlogin_session = arn:aws:iam::1:user/ann\n");
    let indented = file("indented", "[default]\n  region = cn-north-1\n");
    let with_keys = [
        ("AWS_CONFIG_FILE", &*indented),
        ("AWS_ACCESS_KEY_ID", "I"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    let aws = with_agent();
    let url = format!("http://{}", aws.address);
    let wrong_agent = format!("{url}/wrong");
    // Without the error, the search would reach the metadata service.
    let last = [
        ("AWS_EC2_METADATA_DISABLED", "false"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url),
        ("AWS_CONFIG_FILE", &config),
    ];
    let env = with(bare_environment(aws.address), &last);
    let (role, web) = (("AWS_ROLE_ARN", "arn:aws:iam::1:role/x"), "AWS_WEB_IDENTITY_TOKEN_FILE");
    for (variables, expected) in [
        (&[("AWS_ACCESS_KEY_ID", "ID")][..], "but AWS_SECRET_ACCESS_KEY is not"),
        (&[("XDG_CONFIG_HOME", home)], "CONFIG: store the secret key"),
        (&[("AWS_CONFIG_FILE", &invalid)], "on line 1: invalid section header"),
        (&with_keys, "gives no AWS keys: invalid AWS shared configuration on line 2"),
        (&[("AWS_PROFILE", "typo")], "AWS_PROFILE names typo, which does not exist"),
        (&[("AWS_PROFILE", "half")], "half lacks aws_secret_access_key"),
        (&[("AWS_PROFILE", "empty")], "empty has none. To use the role of this host"),
        (&[("AWS_CONFIG_FILE", &login)], "default needs `aws login`"),
        (&[("AWS_PROFILE", "fails")], "status 3: locked"),
        (&[("AWS_PROFILE", "missing")], "/nowhere/program: No such file"),
        (&[(web, &token)], "but AWS_ROLE_ARN is not"),
        (&[(web, "/nowhere/token"), role], "/nowhere/token: No such file"),
        (&[(web, &token), role], "the web identity gives no AWS keys: AccessDenied: not for you"),
        (&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &wrong_agent)], "the container's agent gives no"),
    ] {
        let Ran { code, errors, .. } = route53(&with(env.clone(), variables), &["clean"]);
        assert!(code == 1 && errors.contains(expected), "{variables:?}: {errors}");
    }
    let targets = || aws.requests().into_iter().map(|it| it.target).collect::<Vec<_>>();
    assert_eq!(targets(), ["/", "/wrong"]);
    let errors = route53(&env, &["clean"]).errors;
    assert!(errors.contains("no AWS keys are found (the host's metadata service: "), "{errors}");
    assert_eq!(targets()[2..], ["/latest/api/token"]);
}

#[test]
fn requests_use_the_proxy_except_for_the_agent_and_exempt_hosts() {
    let (aws, proxy) = (with_agent(), with_agent());
    let (agent, region) = (format!("http://{}/container", aws.address), "eusc-de-east-1");
    let through = format!("http://me:secret@{}", proxy.address);
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent),
        ("AWS_REGION", region),
        ("HTTP_PROXY", &through),
    ];
    let env = with(bare_environment(aws.address), &variables);
    let errors = route53(&env, &["clean"]).errors;
    assert!(errors.contains("no public hosted zone"), "{errors}");
    let request = &proxy.requests()[0];
    assert!(request.target.starts_with(&format!("http://{}/2013-04-01/", aws.address)));
    assert_eq!(request.headers["proxy-authorization"], "Basic bWU6c2VjcmV0");
    assert!(request.headers["authorization"].contains(&format!("/{region}/route53/")));
    assert_eq!(aws.requests().iter().map(|it| &*it.target).collect::<Vec<_>>(), ["/container"]);

    let before = proxy.requests().len();
    let errors = route53(&with(env, &[("no_proxy", "other, 127.0.0.1")]), &["clean"]).errors;
    assert!(errors.contains("no public hosted zone"), "{errors}");
    assert_eq!(proxy.requests().len(), before);
}

/// Checks that a proxy can carry TLS to a server whose certificate `env` trusts.
pub(crate) fn check_tunnel(env: &[(String, String)], server: SocketAddr) {
    let proxy = Aws::start(move |_, before| match before {
        0 => Answer::Respond(407, String::new()),
        _ => Answer::Tunnel(server),
    });
    let env = with(env.to_vec(), &[("HTTPS_PROXY", &format!("me:secret@{}", proxy.address))]);
    let errors = route53(&env, &["clean"]).errors;
    assert!(errors.contains(&format!("through the proxy http://{}", proxy.address)), "{errors}");
    assert!(errors.contains("authorization required") && !errors.contains("secret"), "{errors}");
    let errors = route53(&env, &["clean"]).errors;
    assert!(errors.contains("no public hosted zone"), "{errors}");
    let request = &proxy.requests()[1];
    assert_eq!((&*request.method, &request.target), ("CONNECT", &server.to_string()));
    assert_eq!(request.headers["proxy-authorization"], "Basic bWU6c2VjcmV0");
}
