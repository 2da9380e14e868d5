//! Replicas that publish their records in Route 53. They use moto's server, directly or through a
//! faulty proxy.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use concoord_test::{SOON, until};
use rustix::process::Signal;
use serde_json::json;

use crate::aws::{
    Answer, Aws, ID, Moto, Request, SECRET, bare_environment, environment, error, python,
};
use crate::processes::{Host, Load, Replica, bootstrap, client, concoord, leader};
use crate::route53_commands::check_tunnel;

const DOMAIN: &str = "counterdomain.com";
const ROUTE53_OPTIONS: [&str; 3] = ["-n", DOMAIN, "-r"];

/// Waits until the text appears in the replica's DNS status and in its log.
fn wait_for_status(replica: &Replica, what: &str) {
    until(what, || replica.status().unwrap().dns_status.contains(what));
    until("it is logged", || replica.log().contains(what));
}

/// Runs a command and waits until it ends.
fn run(env: &[(String, String)], arguments: &[&str]) -> Output {
    concoord(arguments).envs(env.iter().cloned()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// The sorted ports of these replicas.
fn ports(replicas: &[&Replica]) -> Vec<String> {
    let mut ports: Vec<_> =
        replicas.iter().map(|replica| replica.address.port().to_string()).collect();
    ports.sort();
    ports
}

/// The sorted ports in the SRV records, and the port of the leader.
fn services(moto: &Moto, zone: &str) -> (Vec<String>, Option<String>) {
    let values = moto.values(zone, "_concoord._tcp.counterdomain.com", "SRV");
    let port = |value: &String| value.split(' ').nth(2).unwrap().to_owned();
    let first = values.iter().find(|value| value.starts_with("0 ")).map(port);
    let mut ports: Vec<_> = values.iter().map(port).collect();
    ports.sort();
    (ports, first)
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn records_follow_the_view_and_the_leader() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    moto.zone("com.example");
    moto.put(&zone, DOMAIN, "TXT", "\"v=spf1 -all\"");
    moto.put(&zone, DOMAIN, "AAAA", "2001:db8::1");
    moto.put(&zone, "www.counterdomain.com", "A", "192.0.2.1");
    let host = Host::with(environment(moto.address));
    let first = host.start(&ROUTE53_OPTIONS);
    wait_for_status(&first, "addresses that ConCoord did not write (2001:db8::1)");
    // The version of an earlier cluster marks the address as written by ConCoord. The next attempt
    // replaces it.
    moto.put(&zone, &format!("_concoord.{DOMAIN}"), "TXT", "\"cluster=1\"");
    let are = |replicas: &[&Replica], leads: &Replica| {
        let expected = (ports(replicas), Some(leads.address.port().to_string()));
        until("the records follow", || services(&moto, &zone) == expected);
    };
    are(&[&first], &first);
    let ip = first.address.ip().to_string();
    assert_eq!(moto.values(&zone, DOMAIN, "A"), [ip.as_str()]);
    assert_eq!(moto.values(&zone, DOMAIN, "AAAA"), [""; 0]);
    let target = format!("{}.ipaddr.{DOMAIN}", ip.replace('.', "-"));
    assert_eq!(moto.values(&zone, &target, "A"), [ip]);

    let joining =
        ["-b", &bootstrap(&[&first]), ROUTE53_OPTIONS[0], ROUTE53_OPTIONS[1], ROUTE53_OPTIONS[2]];
    let (second, third) = (host.start(&joining), host.start(&joining));
    are(&[&first, &second, &third], &first);
    let texts = moto.values(&zone, DOMAIN, "TXT");
    let addresses = format!("{};", bootstrap(&[&first, &second, &third]).replace(", ", ";"));
    let about = addresses.trim_end_matches(';').replace(";", ";REPLICA ");
    assert_eq!(texts, [format!("\"REPLICA {about}\""), "\"v=spf1 -all\"".into()]);

    // After the leader has been killed, another replica leads, and the records no longer contain
    // the dead one.
    let mut replicas = [first, second, third];
    replicas[0].kill();
    let dead = replicas[0].address.port().to_string();
    until("another one leads", || services(&moto, &zone).1.is_some_and(|first| first != dead));
    let mut replicas = Vec::from(replicas);
    drop(replicas.remove(0));
    let leads = leader(&replicas);
    are(&replicas.iter().collect::<Vec<_>>(), &replicas[leads]);
    assert_eq!(moto.values(&zone, "www.counterdomain.com", "A"), ["192.0.2.1"]);
    assert!(
        replicas[leads]
            .status()
            .unwrap()
            .dns_status
            .starts_with("Route 53 has the records of view ")
    );
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn alias_at_the_domain_does_not_prevent_other_records() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    moto.put_alias(&zone, DOMAIN);
    let replica = Host::with(environment(moto.address)).start(&ROUTE53_OPTIONS);
    wait_for_status(&replica, ", except counterdomain.com A: ");
    assert_eq!(services(&moto, &zone).0, ports(&[&replica]));
    assert_eq!(moto.values(&zone, DOMAIN, "TXT").len(), 1);
    assert_eq!(moto.values(&zone, DOMAIN, "A"), [""; 0]);
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn follower_updates_the_records_if_the_leader_does_not() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    let host = Host::with(environment(moto.address));
    let leader = host.start(&[]);
    let follower = host.start(&[
        "-b",
        &bootstrap(&[&leader]),
        ROUTE53_OPTIONS[0],
        ROUTE53_OPTIONS[1],
        ROUTE53_OPTIONS[2],
    ]);
    let expected = (ports(&[&leader, &follower]), Some(leader.address.port().to_string()));
    until("the follower writes", || services(&moto, &zone) == expected);
    assert!(leader.leads() && leader.status().unwrap().dns_status.is_empty());
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn server_needs_a_trusted_certificate_and_may_be_behind_a_proxy() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (certificate, key) = (path("certificate.pem"), path("key.pem"));
    let Some(python) = python() else { return };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/certificate.py");
    let made = Command::new(python).arg(script).args([&certificate, &key]).status().unwrap();
    assert!(made.success());
    let Some(moto) = Moto::with(&["--ssl-cert", &certificate, "--ssl-key", &key]) else { return };
    let mut env = environment(moto.address);
    env.push(("AWS_ENDPOINT_URL".into(), format!("https://{}", moto.address)));
    wait_for_status(&Host::with(env.clone()).start(&ROUTE53_OPTIONS), "invalid peer certificate");
    env.push(("SSL_CERT_FILE".into(), certificate));
    check_tunnel(&env, moto.address);
    wait_for_status(
        &Host::with(env).start(&ROUTE53_OPTIONS),
        "no public hosted zone for counterdomain.com",
    );
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn hosted_zone_has_the_longest_matching_name_unless_it_is_given() {
    let Some(moto) = Moto::start() else { return };
    let (zone, other) = (moto.zone(DOMAIN), moto.zone("other.example"));
    let host = Host::with(environment(moto.address));
    let replica = host.start(&["-r", "-n", "A.b.Other.example."]);
    let ip = replica.address.ip().to_string();
    until("the records are there", || moto.values(&other, "a.b.other.example", "A") == [&*ip]);
    let given = ["--hosted-zone", &other];
    wait_for_status(
        &host.start(&[&ROUTE53_OPTIONS[..], &given].concat()),
        &format!("it is not in the hosted zone other.example ({other})"),
    );
    wait_for_status(
        &host.start(&["-r", "-n", "sub.nowhere.example"]),
        "zone for sub.nowhere.example",
    );
    assert_eq!(moto.values(&zone, DOMAIN, "A"), [""; 0]);
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn private_zone_that_hides_the_public_one_needs_a_choice() {
    let Some(moto) = Moto::start() else { return };
    let host = Host::with(environment(moto.address));
    for (public_name, private_name) in [("a.example", "in.a.example"), ("b.example", "b.example")] {
        let (public, private) = (moto.zone(public_name), moto.private_zone(private_name));
        let domain = format!("locks.{private_name}");
        let undecided = host.start(&["-r", "-n", &domain]);
        wait_for_status(&undecided, &format!("private hosted zone {private_name} ({private})"));
        assert_eq!(moto.values(&public, &domain, "A"), [""; 0]);
        drop(undecided);
        for (name, id) in [(private_name, &private), (public_name, &public)] {
            let replica = host.start(&["-r", "-n", &domain, "--hosted-zone", id]);
            wait_for_status(&replica, &format!(" in the hosted zone {name} ({id})"));
            assert_eq!(moto.values(id, &domain, "A"), [host.ip.to_string()]);
        }
    }
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn domain_at_or_below_a_delegation_is_refused() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone("org.example");
    moto.put(&zone, "team.org.example", "NS", "ns.elsewhere.example");
    let host = Host::with(environment(moto.address));
    for (domain, options) in [
        ("team.org.example", &[][..]),
        ("a.b.team.org.example", &[]),
        ("a.team.org.example", &["--hosted-zone", &zone]),
    ] {
        let replica = host.start(&[&["-r", "-n", domain], options].concat());
        wait_for_status(&replica, &format!("org.example ({zone}) delegates team.org.example "));
        assert_eq!(moto.values(&zone, domain, "A"), [""; 0]);
    }
    // Route 53 lists the delegation right after this name.
    let replica = host.start(&["-r", "-n", "tea.org.example"]);
    wait_for_status(&replica, &format!(" in the hosted zone org.example ({zone})"));
    assert!(!replica.log().contains("delegates"));
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn cluster_keeps_its_records_up_to_date_and_warns_if_they_are_hidden() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    let host = Host::with(environment(moto.address));
    let first = host.start(&ROUTE53_OPTIONS);
    wait_for_status(&first, "Route 53 has the records");
    moto.private_zone(DOMAIN);
    let second = host.join(&[&first]);
    wait_for_status(&first, ". But the private hosted zone counterdomain.com");
    until("the records follow", || services(&moto, &zone).0 == ports(&[&first, &second]));
}

#[test]
#[ignore = "it belongs to `make test-long`"]
fn faults_of_aws_are_reported_and_do_not_affect_calls() {
    let zones =
        |zones: &str| Answer::Respond(200, format!("<R><HostedZones>{zones}</HostedZones></R>"));
    let zone = "<HostedZone><Id>/hostedzone/Z1</Id><Name>counterdomain.com.</Name></HostedZone>";
    let private =
        zone.replace("</Name>", "</Name><Config><PrivateZone>true</PrivateZone></Config>");
    let cases = [
        (
            error(403, "InvalidClientTokenId", "The security token is invalid."),
            "concoord route53id",
        ),
        (error(403, "SignatureDoesNotMatch", "It does not match."), "concoord route53key"),
        (error(403, "ExpiredToken", "It expired."), "renew the keys"),
        (error(403, "AccessDenied", "User is not authorized."), "route53:ChangeResourceRecordSets"),
        (zones(""), "no public hosted zone for counterdomain.com"),
        (zones(&private), "the private hosted zone counterdomain.com (Z1)"),
        (zones(&zone.repeat(2)), "several hosted zones named counterdomain.com (Z1, Z1)"),
        (error(400, "Throttling", "Rate exceeded"), "Throttling (Rate exceeded)"),
        (error(503, "ServiceUnavailable", "Try later"), "ServiceUnavailable (Try later)"),
        (
            Answer::Respond(200, "<html>Welcome to this hotel".into()),
            "the endpoint is not Route 53",
        ),
        (Answer::Break, "can't be reached"),
        (Answer::Flood, "length limit exceeded"),
        (Answer::Hang, "gave no response in 15s"),
    ];
    let mut started = cases.map(|(answer, sentence)| {
        let aws = Aws::start(move |_, _| answer.clone());
        let host = Host::with(environment(aws.address));
        (host.start(&ROUTE53_OPTIONS), sentence, aws)
    });
    // The last server hangs during the whole test.
    let load = Load::start(&bootstrap(&[&started.last().unwrap().0]), 1);
    for (replica, sentence, aws) in &started {
        wait_for_status(replica, sentence);
        client(&bootstrap(&[replica]), SOON).increment().unwrap();
        assert!(!aws.requests().is_empty());
        load.wait_for_progress();
    }
    assert_eq!(load.stop().unknown, 0);
    // A replica that is told to stop does not wait for AWS.
    let (hangs, ..) = &mut started.last_mut().unwrap();
    let before = Instant::now();
    hangs.signal(Signal::TERM);
    assert_eq!(hangs.wait_for_exit(), 0);
    assert!(before.elapsed() < Duration::from_secs(10));
}

/// Forwards requests to moto's server unless `answer` returns a response.
fn proxy_to_moto(
    moto: &Moto,
    mut answer: impl FnMut(&Request, usize) -> Option<Answer> + Send + 'static,
) -> Aws {
    let to = moto.address;
    Aws::start(move |request, before| answer(request, before).unwrap_or(Answer::Pass(to)))
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn temporary_errors_are_retried_with_growing_pauses() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    let aws = proxy_to_moto(&moto, |_, before| match before {
        0 => Some(error(400, "Throttling", "Rate exceeded")),
        1 => Some(error(500, "InternalFailure", "Sorry")),
        2 => Some(Answer::Break),
        _ => None,
    });
    let host = Host::with(environment(aws.address));
    let replica = host.start(&ROUTE53_OPTIONS);
    until("the records are written", || services(&moto, &zone).0 == ports(&[&replica]));
    let requests = aws.requests();
    for (nth, middle) in [1, 2, 4].into_iter().enumerate() {
        let pause = requests[nth + 1].at - requests[nth].at;
        assert!(pause > Duration::from_millis(middle * 490), "{nth}: {pause:?}");
    }
    // A single batch was enough.
    until("it reports that", || {
        replica.status().unwrap().dns_status.starts_with("Route 53 has the records")
    });
    assert_eq!(aws.requests().iter().filter(|request| request.method == "POST").count(), 1);
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn late_batch_does_not_undo_the_records_of_the_next_leader() {
    let Some(moto) = Moto::start() else { return };
    let zone = moto.zone(DOMAIN);
    let version = format!("_concoord.{DOMAIN}");
    moto.put(&zone, &version, "TXT", "\"cluster=1 recovery_epoch=0 fork=1 view=9 term=9\"");
    // Another leader replaces the version before the batch arrives, so Route 53 refuses the whole
    // batch.
    let (to, id) = (moto.address, zone.clone());
    let aws = proxy_to_moto(&moto, move |request, _| {
        (request.method == "POST").then(|| {
            let (_, ours) = request.body.rsplit_once("cluster=").unwrap();
            let (cluster, _) = ours.split_once(" view=").unwrap();
            let next = format!("\"cluster={cluster} view=7 term=9\"");
            Moto::put_at(to, &id, &version, "TXT", &next);
            error(400, "InvalidChangeBatch", "the values provided do not match the current values")
        })
    });
    let replica = Host::with(environment(aws.address)).start(&ROUTE53_OPTIONS);
    // The next attempt reads the new version.
    wait_for_status(&replica, "a later leader (view 7");
    assert!(replica.log().contains("at the same time"));
    let posted: Vec<_> =
        aws.requests().into_iter().filter(|request| request.method == "POST").collect();
    let [batch] = &posted[..] else { panic!("{posted:?}") };
    // The batch replaces the version that was read.
    let deleted =
        "<Action>DELETE</Action><ResourceRecordSet><Name>_concoord.counterdomain.com</Name>";
    assert!(batch.body.contains(deleted) && batch.body.contains("cluster=1 "), "{}", batch.body);
    let created = deleted.replace("DELETE", "CREATE");
    assert!(batch.body.contains(&created), "{}", batch.body);
    assert_eq!(services(&moto, &zone).0, [""; 0]);
}

#[test]
#[ignore = "it needs moto, and belongs to `make test-long`"]
fn signatures_match_those_of_botocore() {
    let (Some(moto), Some(python)) = (Moto::start(), python()) else { return };
    moto.zone(DOMAIN);
    for token in ["", "FwoGZXIvYXdzE//+=="] {
        let aws = proxy_to_moto(&moto, |_, _| None);
        let mut env = environment(aws.address);
        env.push(("AWS_SESSION_TOKEN".into(), token.into()));
        let replica = Host::with(env).start(&ROUTE53_OPTIONS);
        let status = || replica.status().unwrap().dns_status;
        until("it has signed", || status().starts_with("Route 53 has the records of view 1 "));
        let requests = aws.requests();
        assert!(requests.iter().any(|request| request.method == "POST") && requests.len() >= 3);
        let unsigned: Vec<_> = requests
            .iter()
            .map(|request| {
                json!({
                    "id": ID,
                    "secret": SECRET,
                    "method": request.method,
                    "url": format!("http://{}{}", aws.address, request.target),
                    "headers": request.headers,
                    "body": request.body,
                })
            })
            .collect();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/signed.py");
        let mut signing = Command::new(&python)
            .arg(script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let unsigned = serde_json::to_vec(&unsigned).unwrap();
        signing.stdin.take().unwrap().write_all(&unsigned).unwrap();
        let signed = signing.wait_with_output().unwrap();
        assert!(signed.status.success());
        let ours = |request: &Request| {
            let (_, signature) = request.headers["authorization"].split_once("Signature=").unwrap();
            signature.to_owned()
        };
        let theirs = text(&signed.stdout);
        assert_eq!(
            requests.iter().map(ours).collect::<Vec<_>>(),
            theirs.lines().collect::<Vec<_>>()
        );
    }
}

/// Starts a replica with that environment. Returns the id of the key with which it signs its
/// requests, and its log.
fn signs_as(env: &[(String, String)]) -> (Option<String>, String) {
    let aws = Aws::start(|request, _| {
        let is_ours = request
            .headers
            .get("authorization")
            .is_some_and(|token| token == "secret token")
            || request.headers.get("x-aws-ec2-metadata-token").is_some_and(|token| token == "T");
        let expiration = "2099-01-01T00:00:00Z";
        let keys = |id: &str| {
            let keys = json!({
                "Code": "Success",
                "AccessKeyId": id,
                "SecretAccessKey": "s",
                "Token": "t",
                "Expiration": expiration,
            });
            Answer::Respond(200, keys.to_string())
        };
        match (request.method.as_str(), request.target.as_str()) {
            ("GET", "/container") if is_ours => keys("CONTAINER"),
            ("PUT", "/latest/api/token") => Answer::Respond(200, "T".into()),
            ("GET", "/latest/meta-data/iam/security-credentials/") if is_ours => {
                Answer::Respond(200, "role".into())
            }
            ("GET", "/latest/meta-data/iam/security-credentials/role") if is_ours => keys("HOST"),
            ("POST", "/") if request.body.contains("WebIdentityToken=the%2Ftoken") => {
                let keys = format!(
                    "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>WEB</AccessKeyId>\
                     <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>\
                     {expiration}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
                );
                Answer::Respond(200, keys)
            }
            (_, target) if target.starts_with("/2013-04-01/") => {
                Answer::Respond(200, "<R><HostedZones/></R>".into())
            }
            _ => Answer::Respond(404, String::new()),
        }
    });
    let mut all = bare_environment(aws.address);
    let url = |value: &str| value.replace("AWS", &format!("http://{}", aws.address));
    all.extend(env.iter().map(|(name, value)| (name.clone(), url(value))));
    let replica = Host::with(all).start(&ROUTE53_OPTIONS);
    until("it has tried", || !replica.status().unwrap().dns_status.is_empty());
    let log = replica.log();
    let request =
        aws.requests().into_iter().find(|request| request.target.contains("hostedzonesbyname"));
    let id = request.map(|request| {
        let (_, rest) = request.headers["authorization"].split_once("Credential=").unwrap();
        rest.split('/').next().unwrap().to_owned()
    });
    (id, log)
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of files and expected keys")]
#[ignore = "it belongs to `make test-long`"]
fn keys_are_read_from_the_standard_places_and_from_our_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let file = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).unwrap();
        path(name)
    };
    let credentials = file(
        "credentials",
        "[default]\naws_access_key_id=DEFAULT\naws_secret_access_key=s\n\
         [other]\naws_access_key_id=OTHER\naws_secret_access_key=s\n",
    );
    let program = file(
        "program.json",
        "{\"Version\": 1, \"AccessKeyId\": \"PROGRAM\", \"SecretAccessKey\": \"s\"}",
    );
    let config = file(
        "config",
        &format!(
            "[profile program]\ncredential_process = cat {program}\n\
             [profile role]\nrole_arn = arn:aws:iam::1:role/x\nregion = us-east-1\n\
             [profile broken]\ncredential_process = false password\n"
        ),
    );
    let token = file("token", "the/token\n");
    fs::create_dir(path("ours")).unwrap();
    fs::create_dir(path("ours/concoord")).unwrap();
    file("ours/concoord/CONFIG", "AWS_ACCESS_KEY_ID=OURS\nAWS_SECRET_ACCESS_KEY=s\n");
    let ours = path("ours");
    let set = |pairs: &[(&str, &str)]| -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let profile = |name| {
        set(&[
            ("AWS_SHARED_CREDENTIALS_FILE", &credentials),
            ("AWS_CONFIG_FILE", &config),
            ("XDG_CONFIG_HOME", &ours),
            ("AWS_PROFILE", name),
        ])
    };
    let container = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS/container"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "secret token"),
    ];
    let host =
        [("AWS_EC2_METADATA_DISABLED", "false"), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS")];
    let web = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.as_str()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/x"),
    ];
    let environment = [("AWS_ACCESS_KEY_ID", "ENVIRONMENT"), ("AWS_SECRET_ACCESS_KEY", "s")];
    for (env, expected) in [
        (set(&[("XDG_CONFIG_HOME", &ours)]), "OURS"),
        ([profile("other"), set(&environment)].concat(), "ENVIRONMENT"),
        (set(&[("AWS_SHARED_CREDENTIALS_FILE", &credentials)]), "DEFAULT"),
        (profile("other"), "OTHER"),
        (profile("program"), "PROGRAM"),
        (set(&web), "WEB"),
        (set(&[&container[..], &host[..]].concat()), "CONTAINER"),
        (set(&host), "HOST"),
    ] {
        let (id, log) = signs_as(&env);
        assert_eq!(id.as_deref(), Some(expected), "{env:?}: {log}");
    }
    for (env, expected) in [
        (set(&[]), "concoord route53id"),
        (profile("role"), "requires source_profile"),
        (profile("broken"), "credential_process gives no AWS keys"),
    ] {
        let (id, log) = signs_as(&env);
        assert!(id.is_none() && log.contains(expected), "{id:?} {log}");
        assert!(!log.contains("password"), "a command is not repeated: {log}");
    }
}

#[test]
fn keys_are_stored_and_never_printed() {
    let folder = tempfile::tempdir().unwrap();
    let at = vec![("XDG_CONFIG_HOME".to_owned(), folder.path().to_str().unwrap().to_owned())];
    let output_of = |arguments: &[&str]| {
        let output = run(&at, arguments);
        assert!(output.status.success(), "{}", text(&output.stderr));
        assert!(!text(&[output.stdout.clone(), output.stderr].concat()).contains(SECRET));
        text(&output.stdout)
    };
    assert_eq!(
        output_of(&["route53id", ID]),
        format!("Adding AWS_ACCESS_KEY_ID to CONFIG: {ID}\n")
    );
    assert_eq!(output_of(&["route53id", ID]), "AWS_ACCESS_KEY_ID is already in the CONFIG file.\n");
    assert_eq!(output_of(&["route53key", SECRET]), "Adding AWS_SECRET_ACCESS_KEY to CONFIG.\n");
    let advice = text(&run(&at, &["route53key", SECRET]).stderr);
    assert!(advice.contains("`concoord route53key -` reads the key from standard input"));
    let mut again = concoord(&["route53key", "-"])
        .stderr(Stdio::piped())
        .envs(at.iter().cloned())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    again.stdin.take().unwrap().write_all(format!("{SECRET}\n").as_bytes()).unwrap();
    let output = again.wait_with_output().unwrap();
    assert_eq!(text(&output.stderr), "");
    assert_eq!(text(&output.stdout), "AWS_SECRET_ACCESS_KEY is already in the CONFIG file.\n");
    let file = folder.path().join("concoord/CONFIG");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let recorded = format!("AWS_ACCESS_KEY_ID={ID}\nAWS_SECRET_ACCESS_KEY={SECRET}\n");
    assert_eq!(fs::read_to_string(&file).unwrap(), recorded);
    for arguments in
        [&["route53id"][..], &["route53key"], &["route53id", ""], &["route53key", "a b"]]
    {
        assert_eq!(run(&at, arguments).status.code(), Some(2), "{arguments:?}");
    }
    // `-r` needs a domain, and the domain must be valid.
    for options in
        [&["-r"][..], &["-r", "-n", "no domain"], &["-r", "-n", DOMAIN, "--dns-ttl", "0"]]
    {
        let arguments = [&["replica", "-o", "a.B"], options].concat();
        assert_eq!(run(&at, &arguments).status.code(), Some(2), "{options:?}");
    }
}
