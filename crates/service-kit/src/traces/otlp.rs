//! The part of OTLP's `ExportTraceServiceRequest` that is sent, in protobuf and in OTLP's JSON.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Serialize, Serializer};

use super::{Record, Stage};
use crate::rng::Randomness;

const KIND_SERVER: i32 = 2;
const KIND_CONSUMER: i32 = 5;

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message, Serialize)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Serialize)]
struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    scope: Scope,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message, Serialize)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(serialize_with = "as_hex")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(serialize_with = "as_hex")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(serialize_with = "as_hex", skip_serializing_if = "Vec::is_empty")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    #[serde(serialize_with = "as_text")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(serialize_with = "as_text")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
}

#[derive(Message, Serialize)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

/// A `oneof` in OTLP: one of the fields is set.
#[derive(Message, Serialize)]
#[serde(rename_all = "camelCase")]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[prost(int64, optional, tag = "3")]
    #[serde(skip_serializing_if = "Option::is_none")]
    int_value: Option<i64>,
}

fn as_hex<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&hex::encode(bytes))
}

/// JSON's numbers lose nanoseconds.
fn as_text<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(number)
}

fn text(key: &str, value: &str) -> KeyValue {
    KeyValue { key: key.into(), value: AnyValue { string_value: Some(value.into()), int_value: None } }
}

impl ExportRequest {
    pub(super) fn new(resource: &BTreeMap<String, String>, records: &[Record], rng: &Randomness) -> Self {
        let resource =
            Resource { attributes: resource.iter().map(|(key, value)| text(key, value)).collect() };
        let spans = records.iter().map(|record| Span::new(record, rng)).collect();
        let scope_spans = vec![ScopeSpans { scope: Scope { name: "concordat".into() }, spans }];
        Self { resource_spans: vec![ResourceSpans { resource, scope_spans }] }
    }
}

impl Span {
    fn new(record: &Record, rng: &Randomness) -> Self {
        let root = record.hash[16..24].to_vec();
        let (name, kind, span_id, parent_span_id) = match record.stage {
            Stage::Submit => ("submit", KIND_SERVER, root, Vec::new()),
            Stage::Order => ("order", KIND_SERVER, rng.bytes::<8>().to_vec(), root),
            Stage::Deliver => ("deliver", KIND_CONSUMER, rng.bytes::<8>().to_vec(), root),
        };
        let size = AnyValue { string_value: None, int_value: record.bytes.try_into().ok() };
        let mut attributes = vec![KeyValue { key: "messaging.message.body.size".into(), value: size }];
        attributes.extend(record.result.map(|result| text("concordat.result", result)));
        Self {
            trace_id: record.hash[..16].to_vec(),
            span_id,
            parent_span_id,
            name: name.into(),
            kind,
            start_time_unix_nano: record.start_ns,
            end_time_unix_nano: record.end_ns,
            attributes,
        }
    }
}
