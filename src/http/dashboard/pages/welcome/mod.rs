//! How to connect a first worker. The programs in this directory have fields such as `$HUB` for the values of this server.

use durahub_api::Call;
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::{code_block, tab};

struct Sample {
    language: &'static str,
    command: &'static str,
    program: &'static str,
    /// The text for `$TLS`, without TLS and with it.
    tls: [&'static str; 2],
}

const SAMPLES: [Sample; 5] = [
    Sample {
        language: "Python",
        command: "python worker.py",
        program: include_str!("python.txt"),
        tls: ["False", "True"],
    },
    Sample {
        language: "JavaScript",
        command: "node worker.mjs",
        program: include_str!("javascript.txt"),
        tls: ["false", "true"],
    },
    Sample {
        language: "C#",
        command: "dotnet run worker.cs",
        program: include_str!("csharp.txt"),
        tls: ["", ""],
    },
    Sample {
        language: "Java",
        command: "java -cp 'target/dependency/*' Worker.java",
        program: include_str!("java.txt"),
        tls: ["usePlaintext", "useTransportSecurity"],
    },
    Sample {
        language: "Go",
        command: "go run worker.go",
        program: include_str!("go.txt"),
        tls: ["WithInsecure()", "WithTransportCredentials(credentials.NewTLS(nil))"],
    },
];

/// Go refuses an import that a program does not use.
const GO_TLS_IMPORT: &str = "\t\"google.golang.org/grpc/credentials\"\n";

/// The connection string, and a small worker in the language that the user chooses.
pub(super) fn how_to_connect(page: &Page) -> Markup {
    let (endpoint, hub) = (page.grpc_endpoint(), &page.links.hub);
    let is_open = page.caller.port.authorizer.is_open();
    let (scheme, address) = endpoint.split_once("://").unwrap_or_default();
    let has_tls = scheme == "https";
    let sample =
        SAMPLES.iter().find(|it| it.language == page.query.get("language")).unwrap_or(&SAMPLES[0]);
    let program = sample
        .program
        .replace(GO_TLS_IMPORT, if has_tls { GO_TLS_IMPORT } else { "" })
        .replace("$TLS", sample.tls[usize::from(has_tls)])
        .replace("$HUB", hub)
        .replace("$ADDRESS", address)
        .replace("$ENDPOINT", &endpoint);
    let authentication = if is_open { ";Authentication=None" } else { "" };
    html! {
        (code_block("Connection string", &format!("Endpoint={endpoint};TaskHub={hub}{authentication}")))
        nav.tabs aria-label="Languages" {
            @for it in &SAMPLES { (tab(&page.here().with("language", it.language), it.language, it.language == sample.language)) }
        }
        (code_block(sample.command, program.trim_end()))
        @if !is_open { p { "This server requires credentials. Give the worker a token with the role worker." } }
        @if page.may(Call::StartInstance) {
            @let start = page.links.page("start").with("name", "greet").with("payload", "\"Tokyo\"");
            p { a.button.primary href=(start) data-dialog { "Start greet…" } }
        }
    }
}
