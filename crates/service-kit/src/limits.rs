//! The bounds of this crate.

use std::time::Duration;

/// How long connecting to a name may take, all of its addresses together.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a listener pauses after an error that is not about one connection (such as no file descriptors left).
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How often histograms that nobody scrapes are folded together, so that they do not grow.
#[cfg(feature = "server")]
pub(crate) const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Connections that wait to be accepted by a listener.
pub(crate) const LISTEN_BACKLOG: u32 = 1024;

/// Bytes of a file with settings, certificates or keys. The system's own bundles of CAs have a quarter of a million.
pub(crate) const TEXT_FILE_BYTES: u64 = 4 << 20;

/// How long a connection that has been shut down is still read from, so that the other side is not cut short.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a TLS handshake may take, on either side.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections of one listener that shake hands at the same time; further ones wait to be accepted.
pub(crate) const HANDSHAKES_MAX: usize = 1024;

/// How often TLS files are looked at, in seconds, unless configured otherwise.
pub const TLS_RELOAD_INTERVAL_SECONDS: u64 = 30;

/// How long a server keeps a connection before it asks the other side to make a new one, so that certificates are shown again, in seconds,
/// unless configured otherwise. Calls that are under way go on.
pub const CONNECTION_AGE_SECONDS: u64 = 60 * 60;

/// Longest name in a certificate's SAN URI, in bytes: that of a client id.
pub(crate) const IDENTITY_NAME_BYTES_MAX: usize = 128;

/// Longest trust domain, in bytes.
pub(crate) const TRUST_DOMAIN_BYTES_MAX: usize = 255;

/// How often a call is made again that the server has not looked at, each time on another connection.
pub(crate) const TRANSPARENT_RETRIES_MAX: u32 = 5;

/// Calls that were given up and that a connection remembers, since their answers may still come ...
pub(crate) const GIVEN_UP_CALLS_MAX: usize = 16_384;

/// ... and for how long.
pub(crate) const GIVEN_UP_CALLS_TIME: Duration = Duration::from_secs(30);

/// Bytes of a request that are kept until it is answered, so that it can be sent again. What is longer and was begun is not.
pub(crate) const REPLAY_BYTES_MAX: usize = 8 << 20;

/// Bytes of an address or of a site's name.
pub const NAME_BYTES: usize = 255;

/// How long the same is not said again that strangers cause.
pub(crate) const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// Different things of a kind that strangers cause and that are said in that time.
pub(crate) const REPEATS_MAX: usize = 64;

/// Of several addresses of a name the next one is tried when the one before has been silent for so long (RFC 8305 section 5).
pub(crate) const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// After how long a server that does not answer is said to be silent, while it is still waited for.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(1500);

/// Different troubles with one server that are logged before it is heard again.
pub(crate) const TROUBLES_MAX: usize = 8;

/// A certificate that begins within so many seconds is taken for the work of an issuer whose clock is ahead.
pub(crate) const CERTIFICATE_EARLY_SECONDS: u64 = 60;

/// How long a new connection may take to send [`FIRST_REQUEST_BYTES`], and a probe to send its request.
pub(crate) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection preface of HTTP/2. After it a server knows the version of HTTP, and its own timeouts apply.
pub(crate) const FIRST_REQUEST_BYTES: usize = 24;

/// Connections to the admin endpoints. A new one takes the place of the oldest, so that a probe always gets through.
#[cfg(feature = "server")]
pub(crate) const ADMIN_CONNECTIONS_MAX: usize = 32;
