//! The `OTEL_*` variables, as the OpenTelemetry specification names them.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::tls::TlsError;

const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Why traces are not exported.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// A variable makes no sense. Its value is not repeated: it may hold a key.
    #[error("{0} is not usable: expected {1}")]
    Variable(&'static str, &'static str),
    /// The collector's CA cannot be read.
    #[error("OTEL_EXPORTER_OTLP_CERTIFICATE: {0}")]
    Certificate(#[from] TlsError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Protobuf,
    Json,
    Grpc,
}

#[derive(Debug)]
pub(super) struct Config {
    /// With the path that is posted to.
    pub(super) url: Uri,
    pub(super) protocol: Protocol,
    pub(super) headers: HeaderMap,
    pub(super) ca: Option<PathBuf>,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) ratio: f64,
    /// How long spans are gathered.
    pub(super) delay: Duration,
}

impl Config {
    /// Nothing if traces are off.
    pub(super) fn read(
        service: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, TracesError> {
        let get = |name: &str| variable(name).map(|value| value.trim().to_owned()).filter(|v| !v.is_empty());
        let otlp = |key: &str| {
            get(&format!("OTEL_EXPORTER_OTLP_TRACES_{key}"))
                .or_else(|| get(&format!("OTEL_EXPORTER_OTLP_{key}")))
        };
        let is_true = |value: Option<String>| value.is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let wrong = TracesError::Variable;
        let wants_otlp =
            get("OTEL_TRACES_EXPORTER").map(|all| all.split(',').any(|one| one.trim() == "otlp"));
        if is_true(get("OTEL_SDK_DISABLED")) || !wants_otlp.unwrap_or(otlp("ENDPOINT").is_some()) {
            return Ok(None);
        }
        let (protocol, port, path) = match otlp("PROTOCOL").as_deref() {
            None | Some("http/protobuf") => (Protocol::Protobuf, 4318, "/v1/traces"),
            Some("http/json") => (Protocol::Json, 4318, "/v1/traces"),
            Some("grpc") => (Protocol::Grpc, 4317, GRPC_PATH),
            Some(_) => return Err(wrong("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf, http/json or grpc")),
        };
        let mut url = otlp("ENDPOINT").unwrap_or_else(|| format!("http://localhost:{port}"));
        if protocol == Protocol::Grpc && !url.contains("://") {
            url = format!("{}://{url}", if is_true(otlp("INSECURE")) { "http" } else { "https" });
        }
        if protocol == Protocol::Grpc || get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").is_none() {
            url = format!("{}{path}", url.trim_end_matches('/'));
        }
        let url = url.parse().ok().filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")));
        let url = url.ok_or(wrong("OTEL_EXPORTER_OTLP_ENDPOINT", "a URL such as http://collector:4318"))?;

        let header = |(name, value): (String, String)| {
            let mut value = HeaderValue::try_from(value).ok()?;
            value.set_sensitive(true);
            Some((HeaderName::try_from(name).ok()?, value))
        };
        let headers = pairs(otlp("HEADERS")).and_then(|pairs| pairs.into_iter().map(header).collect());
        let headers = headers.ok_or(wrong("OTEL_EXPORTER_OTLP_HEADERS", "NAME=VALUE,..."))?;
        let mut resource = pairs(get("OTEL_RESOURCE_ATTRIBUTES"))
            .ok_or(wrong("OTEL_RESOURCE_ATTRIBUTES", "KEY=VALUE,..."))?;
        resource.extend(get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        resource.entry("service.name".into()).or_insert_with(|| service.into());
        resource.entry("service.version".into()).or_insert_with(|| env!("CARGO_PKG_VERSION").into());

        // No parent comes from outside, so the samplers that follow one are their root samplers.
        let sampler = get("OTEL_TRACES_SAMPLER").unwrap_or_else(|| "always_on".into());
        let ratio = match sampler.trim_start_matches("parentbased_") {
            "always_on" => 1.0,
            "always_off" => return Ok(None),
            "traceidratio" => get("OTEL_TRACES_SAMPLER_ARG")
                .map_or(Some(1.0), |ratio| ratio.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio)))
                .ok_or(wrong("OTEL_TRACES_SAMPLER_ARG", "a number from 0 to 1"))?,
            _ => {
                return Err(wrong(
                    "OTEL_TRACES_SAMPLER",
                    "[parentbased_]always_on, always_off or traceidratio",
                ));
            }
        };
        let delay = get("OTEL_BSP_SCHEDULE_DELAY").map_or(Some(1000), |ms| ms.parse::<u32>().ok());
        let delay =
            Duration::from_millis(delay.ok_or(wrong("OTEL_BSP_SCHEDULE_DELAY", "milliseconds"))?.into());
        Ok(Some(Self {
            url,
            protocol,
            headers,
            ca: otlp("CERTIFICATE").map(PathBuf::from),
            resource,
            ratio,
            delay,
        }))
    }
}

/// `KEY=VALUE,...` with percent-encoded values. Nothing if it is something else.
fn pairs(list: Option<String>) -> Option<BTreeMap<String, String>> {
    let list = list.unwrap_or_default();
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((key.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned()))
    };
    list.split(',').filter(|pair| !pair.trim().is_empty()).map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318/");

    fn read(variables: &[(&str, &str)]) -> Result<Option<Config>, TracesError> {
        Config::read("node", |name| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, v)| (*v).to_owned())
        })
    }

    #[test]
    fn traces_are_off_unless_they_are_asked_for() {
        assert!(read(&[("OTEL_SERVICE_NAME", "x")]).unwrap().is_none());
        for off in [
            ("OTEL_SDK_DISABLED", "TRUE"),
            ("OTEL_TRACES_EXPORTER", "none"),
            ("OTEL_TRACES_SAMPLER", "parentbased_always_off"),
        ] {
            assert!(read(&[ENDPOINT, off]).unwrap().is_none(), "{off:?}");
        }
    }

    #[test]
    fn the_url_follows_from_endpoint_and_protocol() {
        let url = |variables: &[(&str, &str)]| read(variables).unwrap().unwrap().url.to_string();
        assert_eq!(url(&[ENDPOINT]), "http://collector:4318/v1/traces");
        assert_eq!(url(&[("OTEL_TRACES_EXPORTER", "otlp")]), "http://localhost:4318/v1/traces");
        assert_eq!(url(&[ENDPOINT, ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://c/in")]), "https://c/in");
        let grpc = [("OTEL_EXPORTER_OTLP_ENDPOINT", "c:4317"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")];
        assert_eq!(url(&grpc), format!("https://c:4317{GRPC_PATH}"));
    }

    #[test]
    fn lists_are_decoded_and_a_wrong_variable_is_named_without_its_value() {
        let headers = ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Basic%20a2V5==, x=y");
        let config = read(&[ENDPOINT, headers, ("OTEL_RESOURCE_ATTRIBUTES", "site=north")]).unwrap().unwrap();
        assert_eq!(config.headers["authorization"], "Basic a2V5==");
        assert_eq!((&*config.resource["site"], &*config.resource["service.name"]), ("north", "node"));
        for name in
            ["OTEL_EXPORTER_OTLP_HEADERS", "OTEL_EXPORTER_OTLP_PROTOCOL", "OTEL_TRACES_SAMPLER", ENDPOINT.0]
        {
            let error = read(&[(name, "secret"), ENDPOINT]).unwrap_err().to_string();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }
}
