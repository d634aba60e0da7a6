//! `durahub demo`: a temporary server with a small shop, for a visitor without an SDK.
//!
//! The shop is an ordinary client and worker of this server. [`shop`] has its code, and [`context`] replays it. This file
//! starts the server, and plays the customers.

mod context;
mod shop;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use durahub_base::telemetry::logs::{self, LogFormat};
use durahub_cli::client_args::ClientArgs;
use durahub_cli::connect::{self, Headers, Rpc};
use durahub_cli::output::print;
use durahub_proto::own::task_hub_file_service_client::TaskHubFileServiceClient;
use durahub_proto::{own, wire};
use serde_json::json;
use tokio::sync::oneshot;
use tonic::service::interceptor::InterceptedService;

use self::shop::{BAD_ORDER, HUB_FILE, PRODUCTS, Shop};
use super::bench::client::Client;
use super::bench::worker;
use crate::config::Config;
use crate::node::{self, ConfigSource, Purpose};

const HUB: &str = "demo";

/// These differ from the ports of a real server, so that both can run, and so that no application reaches the demo by accident.
const GRPC_PORT: u16 = 8090;
const HTTP_PORT: u16 = 8092;

/// The shop begins with this many orders, so that the first page has something to show.
const FIRST_ORDERS: u64 = 20;

#[derive(Args, Debug)]
pub(super) struct DemoArgs {
    /// Address of the dashboard. In a container, use 0.0.0.0:8092. Default: 127.0.0.1:8092, or a free port if that is in use.
    #[arg(long, value_name = "ADDRESS")]
    http_addr: Option<SocketAddr>,
}

/// Runs until Ctrl-C. It reads no variable and no file, because those belong to the user's real server.
pub(super) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    logs::start("error", LogFormat::Text)?;
    let config = Config {
        ephemeral: true,
        task_hubs: vec![HUB.to_owned()],
        grpc_addr: local_address(GRPC_PORT),
        http_addr: args.http_addr.unwrap_or_else(|| local_address(HTTP_PORT)),
        peer_addr: local_address(0),
        ..Config::default()
    };
    let source = ConfigSource::new(None, move || Ok(config.clone()));
    let stop = node::shutdown::first_signal()?;
    let (ready, addresses) = oneshot::channel();
    let server = Box::pin(node::run(Purpose::Demo(ready), source.load()?, source, stop));
    let shop = async {
        let (grpc, http) = addresses.await?;
        run_shop(&url(grpc), &url(http)).await
    };
    tokio::select! {
        biased;
        ended = server => ended,
        failed = shop => failed.context("the shop of the demo has stopped"),
    }
}

fn local_address(wanted_port: u16) -> SocketAddr {
    let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted_port)).is_ok();
    (Ipv4Addr::LOCALHOST, if is_free { wanted_port } else { 0 }).into()
}

fn url(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => format!("http://localhost:{}", address.port()),
        false => format!("http://{address}"),
    }
}

async fn run_shop(endpoint: &str, dashboard: &str) -> anyhow::Result<()> {
    let mut headers = Headers::new(Some(HUB), &ClientArgs::default())?;
    headers.worker = Some("demo-shop".parse()?);
    let connection =
        InterceptedService::new(connect::channel(endpoint, &ClientArgs::default()).await?, headers);
    let file = own::TaskHubFile { text: HUB_FILE.to_owned(), ..Default::default() };
    let (mut rpc, shop) = (connect::durable_task_client(connection.clone()), Shop::open());
    let client = Client { rpc: rpc.clone(), counters: Default::default() };
    TaskHubFileServiceClient::new(connection).apply_file(file).await?;
    tokio::spawn(worker::run(client, shop, 1));
    for number in 1..=FIRST_ORDERS {
        place_order(&mut rpc, number).await?;
    }
    print(&welcome(endpoint, dashboard))?;

    let mut was_down = false;
    for number in FIRST_ORDERS + 1.. {
        tokio::time::sleep(Duration::from_millis(fastrand::u64(100..1500))).await;
        // A visitor may freeze the task hub, or take an id. The shop then just loses this customer.
        let _ = place_order(&mut rpc, number).await;
        let is_down = shop.is_carrier_down();
        match (std::mem::replace(&mut was_down, is_down), is_down) {
            (false, true) => print(
                "The carrier is down for a minute. The server retries the orders, and none fails.\n",
            )?,
            (true, false) => {
                print("The carrier is back. The waiting orders continue by themselves.\n")?
            }
            _ => {}
        }
    }
    Ok(())
}

async fn place_order(rpc: &mut Rpc, number: u64) -> Result<(), tonic::Status> {
    // Of each hundred orders, three are large, and two of those wait for the visitor.
    let (is_large, is_approved) = (matches!(number % 100, 1..=3), number % 100 == 3);
    let items =
        fastrand::choose_multiple(PRODUCTS, if is_large { 5 } else { fastrand::usize(1..4) });
    let order = json!({ "amount": items.len() * fastrand::usize(20..200), "items": items });
    let instance_id = format!("order-{number}");
    let start = wire::CreateInstanceRequest {
        instance_id: instance_id.clone(),
        name: if is_large { "large_order" } else { "order" }.to_owned(),
        input: context::payload(&order),
        tags: [("region".to_owned(), ["eu", "us", "asia"][fastrand::usize(..3)].to_owned())].into(),
        ..Default::default()
    };
    rpc.start_instance(start).await?;
    if is_approved {
        rpc.raise_event(wire::RaiseEventRequest {
            instance_id,
            name: "approval".to_owned(),
            input: context::payload(&json!(true)),
        })
        .await?;
    }
    Ok(())
}

fn welcome(endpoint: &str, dashboard: &str) -> String {
    let orders = format!("{dashboard}/hubs/{HUB}/orchestrations");
    format!(
        r#"
This is a demo: a shop with made-up orders. Its data is in memory, and Ctrl-C ends it.

  Dashboard   {dashboard}
  Commands    durahub hub health {HUB} --endpoint {endpoint}

Four things to try:

  1. Approve an order. Choose "Raise approval", enter true as its data, and watch it ship.
     {orders}/order-1
  2. Cancel a paid order. Choose "Cancel", and open its handler to see the refund.
     {orders}/order-2
  3. Repair an order. Its address was wrong, and the customer has corrected it. Choose "Repair".
     {orders}/{BAD_ORDER}
  4. Watch an outage heal itself. The carrier goes down in ten seconds, and the server retries.
     {orders}?q=retrying:yes

"#
    )
}
