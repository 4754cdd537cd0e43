//! Opens the master's HTTP endpoint: at startup, or when `dfs init` opens the first TCP port.

use super::{listen::Services, measure};
use crate::{leader_base::Host, metrics::Metrics, page::Page, service::verdict};
use dfs_host::monitor::{Endpoint, EndpointError, Reply, Scrape, Site, note_url};
use dfs_proto::wire::{Address, Listener};
use std::{path::PathBuf, sync::Arc};

/// The default port, for a master that listens on TCP.
const PORT: u16 = 7480;

struct Monitor {
    services: Arc<Services>,
    page: Page,
}

impl Site for Monitor {
    fn measure(&self, scrape: &mut Scrape<'_>) {
        let (member, leader) = (&self.services.member, self.services.leader());
        let condition = verdict::condition(member, leader.as_ref());
        measure::member(member, scrape);
        measure::verdict(member, condition.as_ref(), scrape);
        if let Some(leader) = leader {
            measure::leader(&leader, condition.and_then(Result::ok), scrape);
        }
    }

    fn page(&self, path: &str) -> Option<Reply> {
        self.page
            .serve(&self.services.member, self.services.leader(), path)
    }
}

/// The HTTP side of a master that is about to serve.
pub(super) struct Http {
    metrics: Arc<Metrics>,
    endpoint: Option<Endpoint>,
    /// The data folder that records the URL; `None` on simulated stores.
    folder: Option<PathBuf>,
}

impl Http {
    /// Binds the address and publishes the URL. Returns `None` if the settings turn HTTP off.
    pub(super) async fn open(
        host: &Host,
        listeners: &[Listener],
        folder: Option<PathBuf>,
    ) -> Result<Option<Http>, EndpointError> {
        let is_tcp = |listener: &Listener| matches!(listener.address(), Address::Tcp(_));
        let default_port = listeners.iter().any(is_tcp).then_some(PORT);
        let http = Http {
            metrics: Arc::clone(&host.metrics),
            endpoint: Endpoint::open(host.settings.metrics.as_ref(), default_port).await?,
            folder,
        };
        http.publish();
        Ok((http.endpoint.is_some() || host.settings.metrics.is_none()).then_some(http))
    }

    /// Serves until the future is dropped. A master without an endpoint first awaits a TCP port.
    pub(super) async fn serve(mut self, services: Arc<Services>) {
        if self.endpoint.is_none() {
            services.port_opened.notified().await;
            self.endpoint = Endpoint::open(None, Some(PORT)).await.unwrap_or_default();
            self.publish();
        }
        if let Some(endpoint) = self.endpoint {
            let page = Page::default();
            endpoint.serve(Arc::new(Monitor { services, page })).await;
        }
    }

    fn publish(&self) {
        let url = self.endpoint.as_ref().map(Endpoint::url);
        if let Some(folder) = &self.folder {
            note_url(folder, url.as_deref());
        }
        if let Some(url) = url {
            self.metrics.page.get_or_init(|| url);
        }
    }
}

/// Fills the charts, which `dfs console` shows also without an endpoint.
pub(super) async fn sample(services: Arc<Services>) {
    crate::page::sample(&services.member, || services.leader()).await;
}
