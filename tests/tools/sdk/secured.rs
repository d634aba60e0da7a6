//! Programs of the SDKs over TLS, with a token from a credential of the SDK.

use std::fs;

use super::suite::{Server, run_on};
use crate::sdks::Sdk;
use harness::security;

/// A server with TLS and authentication by token, and the environment variables that a program needs for it.
struct Secured {
    server: Server,
    variables: Vec<(&'static str, String)>,
    _directory: tempfile::TempDir,
}

impl Secured {
    fn start() -> Secured {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let ca = security::Ca::new("sdk");
        let ca_file = ca.write(&directory.path().join("ca.pem")).display().to_string();
        let pair = ca.issue(directory.path(), "server", &["localhost"], "server");
        let signer = security::Signer::new("one");
        let keys = directory.path().join("keys.json");
        fs::write(&keys, security::key_set(&[&signer])).expect("a writable folder");
        let mut server = Server::alone(&[
            &format!("--tls-cert-file={}", pair.cert.display()),
            &format!("--tls-key-file={}", pair.key.display()),
            "--tls-plaintext=never",
            // This test checks the readiness over plain HTTP.
            "--tls-http=false",
            "--auth-mode=jwt",
            &format!("--auth-jwt-jwks-file={}", keys.display()),
            &format!("--auth-jwt-issuer={}", security::ISSUER),
            &format!("--auth-jwt-audience={}", security::AUDIENCE),
            "--auth-grants=claim.role:app=contributor@*",
        ]);
        server.grpc = server.grpc.replace("127.0.0.1", "localhost");
        let token =
            signer.token(&serde_json::json!({ "role": "app", "exp": security::now() + 7200 }));
        // The gRPC libraries of both SDKs read the trusted certificates from this variable.
        let variables =
            vec![("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", ca_file), ("DURAHUB_TEST_TOKEN", token)];
        Secured { server, variables, _directory: directory }
    }
}

mod over_tls_with_a_token {
    use std::process::Command;

    use super::*;
    use harness::wait::output;

    fn run(sdk: &Sdk, programs: &[&str]) {
        sdk.install();
        let secured = Secured::start();
        for program in programs {
            run_on(sdk, program, &secured.server, &secured.variables);
        }
    }

    #[test]
    fn python() {
        run(&Sdk::python(), &["chain", "retry", "event_or_timer", "queries", "entity_operations"]);
    }

    #[test]
    fn javascript() {
        run(
            &Sdk::javascript(),
            &["chain", "retry", "event_or_timer", "queries", "entity_operations"],
        );
    }

    /// A call without a token is refused.
    #[test]
    fn call_without_a_token_is_refused() {
        let secured = Secured::start();
        let grpc = &secured.server.grpc;
        let mut command = Command::new(harness::binary());
        command
            .args(["instance", "list", "--task-hub", "default", "--endpoint"])
            .arg(format!("https://{grpc}"))
            .env("DURAHUB_CA_FILE", &secured.variables[0].1);
        let output = output(&mut command);
        assert_eq!(output.status.code(), Some(6), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
