//! `durahub` commands over TLS, with a token or a certificate, and the command that creates tokens.

use super::SecuredServer;
use harness::TestServer;
use harness::wait::output;

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn commands_send_credentials_and_report_missing_roles() {
    let secured = SecuredServer::start(&[]).await;
    let token = |name: &str| secured.token(name).to_owned();
    let file = secured.path("token");
    std::fs::write(&file, format!("{}\n", token("contributor"))).unwrap();
    let file = file.display().to_string();
    let start = ["instance", "start", "--task-hub", "a", "--id", "x", "Hello"];
    let get = ["instance", "get", "--task-hub", "a", "x"];

    let (code, _, err) = secured.run(&start, &[("DURAHUB_TOKEN_FILE", &file)]);
    assert_eq!(code, 0, "{err}");
    let (code, _, err) = secured.run(&get, &[("DURAHUB_TOKEN", &token("reader"))]);
    assert_eq!(code, 0, "{err}");

    for (line, variables, part) in [
        (&start[..], vec![("DURAHUB_TOKEN", token("reader"))], "role contributor"),
        (&get, vec![("DURAHUB_TOKEN", token("other"))], "role reader"),
        (&get, vec![], "no credentials"),
        (&get, vec![("DURAHUB_TOKEN", "wrong".to_owned())], "token"),
        (&["hub", "create", "c"], vec![("DURAHUB_TOKEN", token("admin"))], "role admin"),
    ] {
        let variables: Vec<_> = variables.iter().map(|(k, v)| (*k, v.as_str())).collect();
        let (code, _, err) = secured.run(line, &variables);
        assert_eq!(code, 6, "{line:?}: {err}");
        let err = err.trim_start_matches("task hub: a\n");
        assert!(err.contains(part) && err.lines().count() == 1, "{line:?}: {err}");
    }
    // Commands on the peer port.
    let peer = format!("http://{}", secured.server.addresses.peer);
    let status = ["cluster", "--endpoint", &peer, "status"];
    for (name, wanted) in [("root", 0), ("watcher", 0), ("admin", 6)] {
        let (code, _, err) = secured.run(&status, &[("DURAHUB_TOKEN", &token(name))]);
        assert_eq!(code, wanted, "{name}: {err}");
    }
    let remove = ["cluster", "--endpoint", &peer, "remove-node", "1"];
    assert_eq!(secured.run(&remove, &[("DURAHUB_TOKEN", &token("watcher"))]).0, 6);

    // A client certificate in place of a token.
    let pair = secured.ca.issue(secured.directory.path(), "cli", &[], "cert-reader");
    let (cert, key) = (pair.cert.display().to_string(), pair.key.display().to_string());
    let shown = [("DURAHUB_CERT_FILE", cert.as_str()), ("DURAHUB_KEY_FILE", key.as_str())];
    assert_eq!(secured.run(&get, &shown).0, 0);
    assert_eq!(secured.run(&start, &shown).0, 6);

    // The load generator, with the arguments of the pod that `helm test` starts.
    let endpoint = format!("--endpoint={}", secured.url());
    let test = include_str!("../../../deploy/helm/durahub/templates/tests/orchestration.yaml");
    let (_, args) = test.split_once("      args:\n").unwrap();
    let args = args.lines().map_while(|line| line.strip_prefix("        - "));
    let bench: Vec<&str> = args
        .map(|arg| match arg.split_once("{{").map_or(arg, |(name, _)| name) {
            "--endpoint=" => endpoint.as_str(),
            "--task-hub=" => "--task-hub=a",
            arg => arg,
        })
        .collect();
    assert!(bench.starts_with(&["bench", "sequence"]) && bench.len() > 5, "{bench:?}");
    let (code, out, err) = secured.run(&bench, &[("DURAHUB_TOKEN_FILE", &file)]);
    assert_eq!(code, 0, "{err}");
    assert!(out.contains("orchestrations"), "{out}");
    assert_ne!(secured.run(&bench, &[("DURAHUB_TOKEN", &token("reader"))]).0, 0);
}

#[tokio::test]
async fn commands_refuse_an_untrusted_server_certificate() {
    let secured = SecuredServer::start(&[]).await;
    let token = secured.token("root").to_owned();
    let other = super::Ca::new("other").write(&secured.path("other.pem")).display().to_string();
    let list = ["hub", "list"];
    let (code, _, err) =
        secured.run(&list, &[("DURAHUB_TOKEN", &token), ("DURAHUB_CA_FILE", &other)]);
    assert_eq!(code, 5, "{err}");
    assert!(err.contains("certificate"), "{err}");
}

#[tokio::test]
async fn commands_trust_the_authorities_of_the_machine() {
    let secured = SecuredServer::start(&[]).await;
    let addresses = secured.server.addresses;
    for (words, address) in [(&["hub", "list"][..], addresses.grpc), (&["health"], addresses.http)]
    {
        let mut command = std::process::Command::new(harness::binary());
        command.args(words).arg(format!("--endpoint=https://localhost:{}", address.port()));
        command
            .env_remove("SSL_CERT_DIR")
            .env("SSL_CERT_FILE", secured.path("ca.pem"))
            .env("DURAHUB_TOKEN", secured.token("root"));
        let ended = harness::wait::output(&mut command);
        assert!(ended.status.success(), "{ended:?}");
    }
}

#[tokio::test]
async fn created_token_is_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &[&str]| {
        let mut command = std::process::Command::new(harness::binary());
        let output = output(command.args(line));
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, printed) = run(&["token", "new", "ci \"1\"", "--grants", "contributor@default"]);
    assert_eq!(code, 0);
    assert_eq!(run(&["token", "new", "x", "--grants", "owner@a"]).0, 2);
    let token = printed.lines().find(|line| line.starts_with("durahub_")).unwrap();
    let entry = &printed[printed.find("[[token]]").unwrap()..];
    assert!(!entry.contains(token));
    let path = directory.path().join("tokens.toml");
    std::fs::write(&path, entry).unwrap();
    let path = format!("--auth-tokens-file={}", path.display());
    let server = TestServer::start_with_args(&["--auth-mode=token", &path]).await;
    server.client().with_token(token).start("x", "X", "").await;
    assert!(server.client().with_token("durahub_other").rpc().hello(()).await.is_err());
}

/// The HTTP port uses the same certificate as the gRPC port, so `durahub health` must trust its CA.
#[tokio::test]
async fn health_command_works_over_tls() {
    let secured = SecuredServer::start(&[]).await;
    let url = format!("https://localhost:{}", secured.server.addresses.http.port());
    for more in [&[][..], &["--live"]] {
        let line = [&["health", "--endpoint", &url], more].concat();
        let (code, output, errors) = secured.run(&line, &[]);
        assert_eq!(code, 0, "{output}{errors}");
        // The command refuses a server certificate that another CA has signed.
        let other = harness::security::Ca::new("other").write(&secured.path("other.pem"));
        let other = other.display().to_string();
        let (code, _, errors) = secured.run(&line, &[("DURAHUB_CA_FILE", &other)]);
        assert_eq!(code, 1, "{errors}");
        assert!(errors.contains("certificate"), "{errors}");
    }
    let plain = url.replace("https:", "ftp:");
    let (code, _, errors) = secured.run(&["health", "--endpoint", &plain], &[]);
    assert_eq!(code, 1);
    assert!(errors.contains("https://HOST:PORT"), "{errors}");
}
