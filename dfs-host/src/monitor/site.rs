//! Answers HTTP requests from a daemon's [`Site`]: routes, checks and response headers.

use super::scrape::{self, Scrape};
use hyper::{Method, Request, Response, StatusCode, body::Incoming, header, http::uri::Authority};
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::{net::IpAddr, sync::Arc};
use tokio::{sync::Mutex, task::spawn_blocking};

/// Pages may load only the daemon's own assets, and no inline script or style.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
                      img-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The content that a daemon serves. The methods run on a blocking thread, one call at a time.
///
/// Readers need no login, so the content must include no file names or secrets.
pub trait Site: Send + Sync + 'static {
    /// Adds the daemon's metrics, for `/metrics`.
    fn measure(&self, scrape: &mut Scrape<'_>);

    /// Returns the document at any other path, if there is one.
    fn page(&self, _path: &str) -> Option<Reply> {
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
        let (site, path) = (Arc::clone(&self.site), request.uri().path().to_owned());
        let rendering = Arc::clone(&self.rendering).lock_owned().await;
        let rendered = spawn_blocking(move || {
            let _rendering = rendering;
            render(site, &path)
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

fn render(site: Arc<dyn Site>, path: &str) -> Response<String> {
    if path == "/metrics" {
        return match scrape::text(move |scrape| site.measure(scrape)) {
            Ok(text) => response(StatusCode::OK, CONTENT_TYPE, text),
            Err(_) => error(
                StatusCode::INTERNAL_SERVER_ERROR,
                "The metrics cannot be encoded.",
            ),
        };
    }
    match site.page(path) {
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
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .body(body)
        .expect("the headers are constants")
}
