//! KEDA names the task hub in its request. The caller needs the role `reader` in that hub, and the audit log records
//! denied calls.

use serde_json::Value;
use tonic::{Code, Request, Status};

use super::{ROLES, SecuredServer};
use harness::scaler::{Rpc, metric, object};
use harness::wait::until;

async fn status_codes(rpc: &mut Rpc, hub: &str, token: Option<&str>) -> Vec<Code> {
    let asked = object(hub, "Activity", "5");
    let with_token = |token: Option<&str>| {
        let mut request = Request::new(asked.clone());
        if let Some(token) = token {
            let value = format!("Bearer {token}").parse().unwrap();
            request.metadata_mut().insert("authorization", value);
        }
        request
    };
    let code = |status: Status| status.code();
    vec![
        rpc.is_active(with_token(token)).await.map_or_else(code, |_| Code::Ok),
        rpc.get_metric_spec(with_token(token)).await.map_or_else(code, |_| Code::Ok),
        rpc.stream_is_active(with_token(token)).await.map_or_else(code, |_| Code::Ok),
    ]
}

#[tokio::test]
async fn scaler_calls_need_the_reader_role() {
    let secured = SecuredServer::start(&[]).await;
    let mut rpc = Rpc::new(secured.channel(None));
    for name in ROLES.into_iter().chain(["root", "watcher", "nobody", "other"]) {
        for hub in ["a", "b", "no-such-hub"] {
            let may = match name {
                "root" | "watcher" => true,
                "other" => hub == "b",
                "worker" | "nobody" => false,
                _ => hub == "a",
            };
            let wanted = match (may, hub) {
                (false, _) => Code::PermissionDenied,
                (true, "no-such-hub") => Code::NotFound,
                (true, _) => Code::Ok,
            };
            let found = status_codes(&mut rpc, hub, Some(secured.token(name))).await;
            assert!(found.iter().all(|code| *code == wanted), "{name} in {hub}: {found:?}");
        }
    }
    let stranger = status_codes(&mut rpc, "a", None).await;
    assert!(stranger.iter().all(|code| *code == Code::Unauthenticated), "{stranger:?}");

    // KEDA authenticates with a client certificate.
    let pair = secured.ca.issue(secured.directory.path(), "keda", &[], "cert-reader");
    let mut keda = Rpc::new(secured.channel(Some(&pair)));
    assert_eq!(metric(&mut keda, object("a", "Activity", "5")).await.unwrap(), 0);
    let other = metric(&mut keda, object("b", "Activity", "5")).await.unwrap_err();
    assert_eq!(other.code(), Code::PermissionDenied);
    assert!(other.message().contains("reader"), "{other}");

    let noted = async || {
        let text = std::fs::read_to_string(secured.path("audit.jsonl")).unwrap();
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut lines = lines.filter(|line| line["who"] == "cert-reader");
        lines.next().map(|line| (line, lines.count()))
    };
    let (line, more) = until("the audit file names the certificate", noted).await;
    let text = |key: &str| line[key].as_str().unwrap_or("-").to_owned();
    assert_eq!([text("what"), text("hub"), text("decision")], ["GetMetrics", "b", "denied"]);
    assert_eq!(more, 0, "the audit log does not record allowed reads");
}
