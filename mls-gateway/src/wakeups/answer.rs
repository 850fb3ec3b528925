//! What a push service's answer means. Pure: the time is passed in.

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, StatusCode, header::RETRY_AFTER};

/// The cluster gives a wake-up up after about an hour anyway.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// Of a reason in the log.
const REASON_CHARS_MAX: usize = 200;
/// A part of a URL that is this long may be the device's token.
const SECRET_CHARS_MIN: usize = 8;

/// What became of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Posted {
    /// The push service has it.
    Taken,
    /// The subscription is no more.
    Gone,
    /// The push service does not take it, and would not take it again.
    Refused,
    /// No answer, or one that says to try later.
    Failed,
    /// Not sent, because the push service has asked for a pause.
    Deferred,
}

impl Posted {
    pub(super) fn of(status: StatusCode) -> Self {
        match status {
            status if status.is_success() => Self::Taken,
            StatusCode::NOT_FOUND | StatusCode::GONE => Self::Gone,
            // Windows' push service throttles with 406.
            StatusCode::TOO_MANY_REQUESTS | StatusCode::NOT_ACCEPTABLE | StatusCode::REQUEST_TIMEOUT => {
                Self::Failed
            }
            status if status.is_server_error() => Self::Failed,
            _ => Self::Refused,
        }
    }

    /// As the metric names it.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Taken => "posted",
            Self::Gone => "gone",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Deferred => "deferred",
        }
    }
}

/// `Retry-After`, in seconds or as a date (RFC 9110 section 10.2.3).
pub(super) fn retry_after(headers: &HeaderMap, now_ms: u64) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let pause = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(UNIX_EPOCH + Duration::from_millis(now_ms))
            .ok()?,
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

/// The push service's own words for the log, without `secret`, which some repeat: an endpoint's path, or a device token.
pub(super) fn reason(headers: &HeaderMap, body: &[u8], secret: &str) -> String {
    // Windows' push service answers in headers.
    let described =
        ["x-wns-error-description", "x-wns-status"].into_iter().find_map(|name| headers.get(name));
    let mut words = String::from_utf8_lossy(described.map_or(body, |value| value.as_bytes())).into_owned();
    if secret.len() > 1 {
        words = words.replace(secret, "/...");
    }
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
    let is_secret = |word: &&str| word.len() >= SECRET_CHARS_MIN && secret.contains(*word);
    let secrets: Vec<String> = words.split(is_separator).filter(is_secret).map(str::to_owned).collect();
    let words = secrets.iter().fold(words, |words, secret| words.replace(secret, "..."));
    words.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &'static str, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(http::HeaderName::from_static(name), http::HeaderValue::from_static(value))])
    }

    #[test]
    fn throttling_is_tried_again_and_a_bad_request_is_not() {
        let of = |status| Posted::of(StatusCode::from_u16(status).unwrap());
        assert_eq!([201, 404, 410].map(of), [Posted::Taken, Posted::Gone, Posted::Gone]);
        assert_eq!([406, 408, 429, 500, 503].map(of), [Posted::Failed; 5]);
        assert_eq!([301, 400, 401, 403, 413].map(of), [Posted::Refused; 5]);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_and_bounded() {
        let after = |value| retry_after(&headers("retry-after", value), 60_000).map(|pause| pause.as_secs());
        assert_eq!(after("120"), Some(120));
        assert_eq!(after("Thu, 01 Jan 1970 00:01:30 GMT"), Some(30));
        assert_eq!(after("99999999999"), Some(3600));
        assert_eq!([after("Thu, 01 Jan 1970 00:00:30 GMT"), after("soon"), after("-1")], [None; 3]);
    }

    #[test]
    fn a_reason_is_one_short_line_without_the_endpoint() {
        let endpoint = "/wpush/v2/gAAAAABsecret-1?token=AwYAAAC%2bsecond99";
        let said = |body: &str| reason(&HeaderMap::new(), body.as_bytes(), endpoint);
        assert_eq!(said("{\"reason\":\n \"BadWebPushTopic\"}"), "{\"reason\": \"BadWebPushTopic\"}");
        assert_eq!(said("no gAAAAABsecret-1, nor AwYAAAC+second99"), "no ..., nor AwYAAAC+...");
        assert_eq!(said(&format!("POST https://push.example{endpoint}")), "POST https://push.example/...");
        assert_eq!(said(&"x".repeat(5000)).len(), REASON_CHARS_MAX);
        assert_eq!(reason(&headers("x-wns-status", "dropped"), b"", endpoint), "dropped");
    }
}
