//! Spans reach a collector as one trace. A program of its own, because a process has one tracer.
#![cfg(feature = "server")]
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

use axum::{Router, body::Bytes, http::HeaderMap, routing::post};
use serde_json::Value;
use service_kit::{
    net::tcp_network,
    traces::{self, Stage, span},
};
use tokio::sync::mpsc;

#[tokio::test]
async fn the_stages_of_one_message_are_one_trace_that_shows_nothing_of_the_message() {
    let (posted, mut posts) = mpsc::unbounded_channel();
    let collect = move |headers: HeaderMap, body: Bytes| {
        posted.send((headers, body)).unwrap();
        std::future::ready(())
    };
    let incoming = tcp_network().listen("127.0.0.1:0".into()).await.unwrap();
    let endpoint = format!("http://{}", incoming.local_addr());
    let collector = Router::new().route("/v1/traces", post(collect));
    tokio::spawn(axum::serve(incoming, collector).into_future());
    let variable = |name: &str| match name {
        "OTEL_EXPORTER_OTLP_ENDPOINT" => Some(endpoint.clone()),
        "OTEL_EXPORTER_OTLP_PROTOCOL" => Some("http/json".into()),
        "OTEL_EXPORTER_OTLP_HEADERS" => Some("x-key=open".into()),
        "OTEL_BSP_SCHEDULE_DELAY" => Some("3600000".into()),
        _ => None,
    };
    traces::init_from("tested", variable).unwrap();

    let message = || Some(&b"a message of the group harbour"[..]);
    span(Stage::Submit, message).set_result("accepted");
    drop((span(Stage::Order, message), span(Stage::Deliver, message)));
    drop(span(Stage::Submit, || Some(b"another")));
    traces::flush().await;

    let (headers, body) = posts.recv().await.unwrap();
    assert_eq!(headers["x-key"], "open");
    assert!(!String::from_utf8_lossy(&body).contains("harbour"));
    let export: Value = serde_json::from_slice(&body).unwrap();
    let export = &export["resourceSpans"][0];
    assert_eq!(export["resource"]["attributes"][0]["value"]["stringValue"], "tested");
    let [submit, order, deliver, other] = &export["scopeSpans"][0]["spans"].as_array().unwrap()[..] else {
        panic!("expected four spans in {export}")
    };
    assert_eq!([&submit["name"], &order["name"], &deliver["name"]], ["submit", "order", "deliver"]);
    assert_eq!(submit["attributes"][1]["value"]["stringValue"], "accepted");
    assert_eq!(submit["traceId"].as_str().unwrap().len(), 32);
    for child in [order, deliver] {
        assert_eq!((&child["traceId"], &child["parentSpanId"]), (&submit["traceId"], &submit["spanId"]));
    }
    assert!(submit["parentSpanId"].is_null() && other["traceId"] != submit["traceId"]);
}
