//! Routes HTTP requests by path.
//!
//! There are few paths, and they share a port with gRPC. Adapting `axum` to that would take as much code as this.

use super::access::{self, Access};
use super::checks::Checks;
use super::disclosure::Disclosure;
use super::gateway::Gateway;
use super::health::Health;
use super::metrics;
use super::paths;
use super::query::Query;
use super::response;
use super::ui::Ui;
use super::variables;
use crate::api::RequestBody;
use crate::api::{EtcdService, HttpBody, HttpFallback};
use http::{Method, Request, Response, StatusCode};
use quorate_base::config::{Config, version_json};
use quorate_base::env::network::BoxFuture;
use quorate_base::telemetry::audit::AuditLog;
use quorate_diagnosis::Monitor;
use quorate_node::{Node, Reporter};
use quorate_proto::peer::{CertificateUse, Condition, RevocationRecord};
use std::sync::Arc;

/// All plain HTTP endpoints of a member. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    inner: Arc<Inner>,
    disclosure: Disclosure,
}

struct Inner {
    health: Health,
    livez: Checks,
    readyz: Checks,
    service: EtcdService,
    gateway: Option<Gateway>,
    access: Access,
    ui: Option<Ui>,
    monitor: Monitor,
}

impl Reporter for Inner {
    fn condition(&self) -> Condition {
        Condition {
            audit_lines_lost: self.service.audit().map_or(0, AuditLog::lost_if_recent),
            ..self.monitor.condition()
        }
    }

    fn diagnosis(&self, is_root: bool) -> BoxFuture<'_, String> {
        Box::pin(self.monitor.diagnosis(is_root))
    }

    fn certificate_uses(&self) -> Vec<CertificateUse> {
        self.monitor.certificate_uses()
    }

    fn revocation_records(&self) -> Vec<RevocationRecord> {
        self.monitor.revocation_records()
    }

    fn next_revocation(&self) -> BoxFuture<'static, ()> {
        self.monitor.next_revocation()
    }

    fn bundle_part(&self) -> String {
        self.monitor.bundle_part(&self.metrics())
    }
}

impl Site {
    pub fn new(
        node: Arc<Node>,
        service: EtcdService,
        monitor: Monitor,
        config: &Config,
    ) -> anyhow::Result<Self> {
        let gateway = config.grpc_gateway.then(|| Gateway::new(service.clone()));
        let inner = Arc::new(Inner {
            access: Access::new(
                config.cors.clone(),
                config.host_whitelist.clone(),
                &config.advertise_client_urls,
            ),
            ui: Ui::new(config, &node, &service),
            health: Health::new(node, config.request_timeout()),
            livez: Checks::livez(),
            readyz: Checks::readyz(),
            gateway: gateway.transpose()?,
            service,
            monitor,
        });
        let reporter = Arc::downgrade(&inner);
        inner.health.node.inspector.set_reporter(reporter);
        Ok(Self {
            inner,
            disclosure: Disclosure::new(config),
        })
    }

    /// Diagnoses the cluster and updates the web page, until the member stops.
    pub async fn monitor(self) {
        let feed = self.inner.ui.as_ref().map(Ui::feed);
        let is_watched = || feed.is_some_and(|it| it.has_readers());
        let monitoring = self
            .inner
            .monitor
            .run(is_watched, |members, events, frame| {
                if let Some(feed) = feed {
                    feed.publish_members(members);
                    events.iter().for_each(|event| feed.publish_event(event));
                    if let Some(frame) = frame {
                        feed.publish_frame(frame);
                    }
                }
            });
        tokio::select! {
            () = self.inner.health.node.streams_end() => {}
            () = monitoring => {}
        }
        if let Some(feed) = feed {
            feed.end();
        }
    }

    /// Sets the text that `/readyz` appends when it finds no quorum.
    pub fn set_advice(&self, advice: String) {
        *self.inner.health.advice.lock() = advice;
    }

    /// Returns a site with only metrics and health, for the ports of `--listen-metrics-urls`.
    pub fn for_metrics(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            disclosure: self.disclosure.for_metrics(),
        }
    }
}

impl HttpFallback for Site {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let checked = paths::check_host(&request).and_then(|()| self.disclosure.check(&request));
        if let Err(refusal) = checked {
            return Box::pin(std::future::ready(*refusal));
        }
        let (inner, shows_details) = (self.inner.clone(), self.disclosure.shows_details(&request));
        if self.disclosure.is_metrics_port() {
            return Box::pin(async move {
                match paths::check_clean(&request) {
                    Ok(()) => inner.health_or_metrics(&request, shows_details).await,
                    Err(redirect) => *redirect,
                }
            });
        }
        // The web page does its own host and origin checks.
        if let Some(ui) = &inner.ui
            && Ui::has(request.uri().path())
        {
            let ui = ui.clone();
            return Box::pin(async move { ui.answer(request).await });
        }
        if let Err(refusal) = inner.access.check_host(&request) {
            return Box::pin(std::future::ready(*refusal));
        }
        Box::pin(async move {
            let allowed = inner.access.allowed_origin(request.headers());
            let mut response = if request.method() == Method::OPTIONS {
                response::empty()
            } else if let Err(redirect) = paths::check_clean(&request) {
                *redirect
            } else if let Err(refusal) = inner.access.check_origin(&request) {
                *refusal
            } else {
                inner.answer(request, shows_details).await
            };
            if let Some(origin) = allowed {
                access::allow(origin, response.headers_mut());
            }
            response
        })
    }
}

impl Inner {
    fn metrics(&self) -> String {
        let checks = [&self.livez, &self.readyz];
        metrics::text(&self.health, checks, &self.service, &self.monitor)
    }

    async fn answer(
        &self,
        request: Request<RequestBody>,
        shows_details: bool,
    ) -> Response<HttpBody> {
        let path = request.uri().path();
        // etcd 3.3 served the gateway under /v3beta.
        let path = match path.strip_prefix("/v3beta/") {
            Some(rest) => format!("/v3/{rest}"),
            None => path.to_owned(),
        };
        if let Some(gateway) = &self.gateway
            && path.starts_with("/v3/")
        {
            let is_own_page = access::is_own_page(&request);
            return gateway.answer(&path, request, is_own_page).await;
        }
        if path == "/version" {
            return version(request.method());
        }
        if path == "/debug/vars" {
            return match response::only_get(request.method()) {
                Ok(()) => variables::page(&self.health.node),
                Err(refusal) => *refusal,
            };
        }
        self.health_or_metrics(&request, shows_details).await
    }

    async fn health_or_metrics(
        &self,
        request: &Request<RequestBody>,
        shows_details: bool,
    ) -> Response<HttpBody> {
        let path = request.uri().path();
        if path == "/metrics" {
            return metrics::response(self.metrics());
        }
        let list = [("/livez", &self.livez), ("/readyz", &self.readyz)]
            .into_iter()
            .find_map(|(name, checks)| Some((checks, path.strip_prefix(name)?)));
        if path == "/v2" || path.starts_with("/v2/") {
            return response::error(
                StatusCode::NOT_FOUND,
                "404 page not found\nThis server has only etcd's v3 API. Set the client to use that.",
            );
        }
        if list.is_none() && path != "/health" {
            return response::not_found();
        }
        if let Err(refusal) = response::only_get(request.method()) {
            return *refusal;
        }
        let query = Query::of(request.uri().query());
        match list {
            Some((checks, rest)) => {
                checks
                    .answer(rest, &query, &self.health, shows_details)
                    .await
            }
            None => self.health.answer(&query).await,
        }
    }
}

pub(super) fn version(method: &Method) -> Response<HttpBody> {
    if let Err(refusal) = response::only_get(method) {
        return *refusal;
    }
    response::whole(StatusCode::OK, response::JSON, version_json())
}
