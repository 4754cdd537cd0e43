//! Answers HTTP requests from a daemon's [`Site`]: routes, checks and response headers.

use super::scrape::{self, Scrape};
use hyper::{
    Method, Request, Response, StatusCode, Uri, body::Incoming, header, http::uri::Authority,
};
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::{net::IpAddr, sync::Arc};
use tokio::{sync::Mutex, task::spawn_blocking};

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
                "Open the whole address that the command has printed.",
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
