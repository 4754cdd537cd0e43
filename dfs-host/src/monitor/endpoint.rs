//! A daemon's HTTP endpoint: its address, its routes, and bounds on the number, size and duration of
//! requests.

use super::scrape::{self, Scrape};
use crate::{folder, settings::parse_listen};
use dfs_proto::wire::Address;
use hyper::{
    Method, Request, Response, StatusCode, Uri, body::Incoming, header, http::uri::Authority,
    server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::{
    collections::VecDeque,
    convert::Infallible,
    fmt, fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
    str::FromStr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Mutex,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

/// Maximum open connections. A further one evicts the oldest, so idle peers cannot block a scrape.
const CONNECTIONS_MAX: usize = 64;

/// Maximum size of a request head. Browsers send the cookies of all other ports on the same host.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Maximum lifetime of a connection, equal to Prometheus' default scrape timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed accept, which usually means that descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The configured address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot serve metrics at {address}: {source}; set `metrics` to a free address of this machine, or to \"off\""
)]
pub struct EndpointError {
    address: String,
    source: io::Error,
}

/// A bound HTTP listener.
#[derive(Debug)]
pub struct Endpoint {
    listener: TcpListener,
    bound: SocketAddr,
    /// The host as configured.
    name: String,
}

impl Endpoint {
    /// Binds the configured address, or else `default_port` on loopback.
    ///
    /// An occupied default port is no error, because several daemons may share a machine.
    pub async fn open(
        setting: Option<&MetricsAddress>,
        default_port: Option<u16>,
    ) -> Result<Option<Endpoint>, EndpointError> {
        match (setting, default_port) {
            (Some(MetricsAddress::Off), _) | (None, None) => Ok(None),
            (Some(MetricsAddress::At(address)), _) => Endpoint::bind(address).await.map(Some),
            (None, Some(port)) => {
                let bound = Endpoint::bind(&format!("127.0.0.1:{port}")).await;
                Ok(bound.inspect_err(|error| tracing::info!("{error}")).ok())
            }
        }
    }

    async fn bind(address: &str) -> Result<Endpoint, EndpointError> {
        let failed = |source| EndpointError {
            address: address.to_owned(),
            source,
        };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let (name, _port) = address.rsplit_once(':').unwrap_or_default();
        Ok(Endpoint {
            bound: listener.local_addr().map_err(failed)?,
            name: name.to_owned(),
            listener,
        })
    }

    /// Returns `http://HOST:PORT/`. The machine's name replaces a wildcard address.
    pub fn url(&self) -> String {
        if self.bound.ip().is_unspecified()
            && let Some(host) = crate::procfs::host_name()
        {
            return format!("http://{host}:{}/", self.bound.port());
        }
        format!("http://{}/", self.bound)
    }

    /// Serves `site` until the future is dropped.
    pub async fn serve(self, site: Arc<dyn Site>) {
        tracing::info!("serving metrics at {}metrics", self.url());
        let router = Arc::new(Router {
            site,
            loopback_name: self.bound.ip().is_loopback().then_some(self.name),
            rendering: Arc::default(),
        });
        let mut connections = VecDeque::new();
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let task = tokio::spawn(answer(stream, Arc::clone(&router)));
                    connections.push_front(AbortOnDropHandle::new(task));
                    connections.retain(|task| !task.is_finished());
                    connections.truncate(CONNECTIONS_MAX);
                }
                Err(error) => {
                    tracing::debug!("accept on the metrics address failed: {error}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

/// Answers one request and closes the connection.
async fn answer(stream: TcpStream, router: Arc<Router>) {
    let service = service_fn(move |request| {
        let router = Arc::clone(&router);
        async move { Ok::<_, Infallible>(router.answer(request).await) }
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(CONNECTION_TIMEOUT, connection).await {
        tracing::debug!("an HTTP request failed: {error}");
    }
}

/// Pages may load only the daemon's own assets, and no inline script or style.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

/// The content that a daemon serves. The methods run on a blocking thread, one call at a time.
///
/// Readers need no login, so a site that admits all paths must show no file names or secrets.
pub trait Site: Send + Sync + 'static {
    /// Whether a request for this path gets any content. This method must not block.
    fn admits(&self, _path: &str) -> bool {
        true
    }

    /// Adds the daemon's metrics, for `/metrics`.
    fn measure(&self, scrape: &mut Scrape<'_>);

    /// Returns the document at any other path and its query, if there is one.
    fn page(&self, _target: &str) -> Option<Reply> {
        None
    }
}

/// A document.
#[derive(Debug)]
pub struct Reply {
    /// The media type.
    pub content_type: &'static str,
    /// The content.
    pub body: String,
}

impl Reply {
    /// A page for a browser.
    pub fn html(body: String) -> Reply {
        let content_type = "text/html; charset=utf-8";
        Reply { content_type, body }
    }
}

/// The state that the connections of an endpoint share.
pub(super) struct Router {
    pub(super) site: Arc<dyn Site>,
    /// The configured host, if the endpoint is on loopback.
    pub(super) loopback_name: Option<String>,
    /// Held while the site renders, so that readers occupy at most one thread.
    pub(super) rendering: Arc<Mutex<()>>,
}

impl Router {
    pub(super) async fn answer(&self, request: Request<Incoming>) -> Response<String> {
        if !self.accepts_host(&request) {
            let why =
                "This address is private to its machine; use the host localhost or 127.0.0.1.";
            return error(StatusCode::MISDIRECTED_REQUEST, why);
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return error(StatusCode::METHOD_NOT_ALLOWED, "This address is read-only.");
        }
        if !self.site.admits(request.uri().path()) {
            return error(
                StatusCode::FORBIDDEN,
                "This address is outdated or incomplete. `dfs console` prints a new one at each start. \
                 With --secret-file FILE, it keeps its address, so that a bookmark works.",
            );
        }
        let (site, uri) = (Arc::clone(&self.site), request.uri().clone());
        let rendering = Arc::clone(&self.rendering).lock_owned().await;
        let rendered = spawn_blocking(move || {
            let _rendering = rendering;
            render(site, &uri)
        });
        let stopping = |_| error(StatusCode::SERVICE_UNAVAILABLE, "The daemon is stopping.");
        rendered.await.unwrap_or_else(stopping)
    }

    /// Prevents DNS rebinding, in which a foreign web page points its own name at loopback.
    fn accepts_host(&self, request: &Request<Incoming>) -> bool {
        let (Some(own), Some(host)) = (&self.loopback_name, request.headers().get(header::HOST))
        else {
            return true;
        };
        Authority::try_from(host.as_bytes()).is_ok_and(|authority| {
            let host = authority.host().trim_matches(['[', ']']).to_lowercase();
            host.parse::<IpAddr>().is_ok() || host == "localhost" || host == *own
        })
    }
}

fn render(site: Arc<dyn Site>, uri: &Uri) -> Response<String> {
    if uri.path() == "/metrics" {
        return match scrape::text(move |scrape| site.measure(scrape)) {
            Ok(text) => response(StatusCode::OK, CONTENT_TYPE, text),
            Err(_) => error(
                StatusCode::INTERNAL_SERVER_ERROR,
                "The metrics cannot be encoded.",
            ),
        };
    }
    match site.page(uri.path_and_query().map_or("/", |target| target.as_str())) {
        Some(reply) => response(StatusCode::OK, reply.content_type, reply.body),
        None => error(
            StatusCode::NOT_FOUND,
            "No such page. The metrics are at /metrics.",
        ),
    }
}

fn error(status: StatusCode, why: &str) -> Response<String> {
    response(status, "text/plain; charset=utf-8", format!("{why}\n"))
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, content_type)
        .header(header::ALLOW, "GET, HEAD")
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::CONTENT_SECURITY_POLICY, POLICY)
        .header(header::REFERRER_POLICY, "no-referrer")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(body)
        .expect("the headers are constants")
}

/// The file in a data folder that holds the URL.
const URL_FILE: &str = "http";

/// The value of `--metrics`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetricsAddress {
    /// The daemon serves no HTTP.
    Off,
    /// The daemon listens at this `HOST:PORT`.
    At(String),
}

impl FromStr for MetricsAddress {
    type Err = String;

    /// A port without a host means loopback, because the endpoint has no login.
    fn from_str(text: &str) -> Result<MetricsAddress, String> {
        let text = text.trim().to_lowercase();
        if ["off", "none", "no", "false"].contains(&text.as_str()) {
            return Ok(MetricsAddress::Off);
        }
        let text = text.strip_prefix("http://").unwrap_or(&text);
        let text = text.trim_end_matches('/').trim_end_matches("/metrics");
        if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
            return Ok(MetricsAddress::At(format!("127.0.0.1:{port}")));
        }
        match parse_listen(text).map(|address| address.parse()) {
            Ok(Ok(Address::Tcp(at))) => Ok(MetricsAddress::At(at)),
            _ => Err("this is not a TCP address; write host:port, a port, or \"off\"".to_owned()),
        }
    }
}

impl fmt::Display for MetricsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricsAddress::Off => "off",
            MetricsAddress::At(at) => at,
        })
    }
}

/// Records a daemon's URL in its data folder, or removes the record of an earlier start.
pub fn note_url(data: &Path, url: Option<&str>) {
    match url {
        Some(url) => folder::note(data, URL_FILE, url),
        None => drop(fs::remove_file(data.join(URL_FILE))),
    }
}

/// Returns the URL of the daemon that last used a data folder, as `http://HOST:PORT/`.
pub fn noted_url(data: &Path) -> Option<String> {
    let text = fs::read_to_string(data.join(URL_FILE)).ok()?;
    text.lines().next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        let read = |text: &str| text.parse::<MetricsAddress>().map(|at| at.to_string());
        for (typed, meant) in [
            (" Off\r", "off"),
            ("false", "off"),
            ("9100", "127.0.0.1:9100"),
            (":0", "127.0.0.1:0"),
            ("[::]:7480", "[::]:7480"),
            ("HTTP://Alpha:7480/metrics", "alpha:7480"),
        ] {
            assert_eq!(read(typed).as_deref(), Ok(meant));
        }
        for wrong in [
            "",
            "on",
            "70000",
            "a:70000",
            "::1",
            "unix:/a",
            "https://a:1",
            "a:1,b:2",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
