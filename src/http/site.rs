//! From a path to a page.

use super::access::{self, Access};
use super::answer;
use super::checks::Checks;
use super::gateway::Gateway;
use super::health::Health;
use super::metrics;
use super::paths;
use super::query::Query;
use super::ui::Ui;
use super::variables;
use crate::api::{EtcdService, HttpBody, HttpFallback};
use crate::config::{Config, version_json};
use crate::env::network::BoxFuture;
use crate::node::Node;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use std::sync::Arc;

/// Everything a member says over plain HTTP. Cheap to clone.
#[derive(Clone)]
pub struct Site {
    inner: Arc<Inner>,
    part: Part,
}

/// What of it a port shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Everything.
    Clients,
    /// Metrics and health.
    Metrics,
}

struct Inner {
    health: Health,
    livez: Checks,
    readyz: Checks,
    service: EtcdService,
    gateway: Option<Gateway>,
    access: Access,
    ui: Option<Ui>,
}

impl Site {
    /// # Errors
    /// If this build is not whole.
    pub fn new(node: Arc<Node>, service: EtcdService, config: &Config) -> anyhow::Result<Self> {
        let gateway = config.grpc_gateway.then(|| Gateway::new(service.clone()));
        Ok(Self {
            inner: Arc::new(Inner {
                access: Access::new(config.cors.clone(), config.host_whitelist.clone()),
                ui: Ui::new(config, &node, &service),
                health: Health::new(node, config.request_timeout()),
                livez: Checks::livez(),
                readyz: Checks::readyz(),
                gateway: gateway.transpose()?,
                service,
            }),
            part: Part::Clients,
        })
    }

    /// The same for the ports of `--listen-metrics-urls`.
    pub fn for_metrics(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            part: Part::Metrics,
        }
    }
}

impl HttpFallback for Site {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'static, Response<HttpBody>> {
        if let Err(refusal) = paths::check_host(&request) {
            return Box::pin(std::future::ready(*refusal));
        }
        let inner = self.inner.clone();
        if self.part == Part::Metrics {
            return Box::pin(async move {
                match paths::check_clean(&request) {
                    Ok(()) => inner.health_or_metrics(&request).await,
                    Err(sent_on) => *sent_on,
                }
            });
        }
        // The page has a rule of its own.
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
                answer::empty()
            } else if let Err(sent_on) = paths::check_clean(&request) {
                *sent_on
            } else if let Err(refusal) = inner.access.check_origin(&request) {
                *refusal
            } else {
                inner.answer(request).await
            };
            if let Some(origin) = allowed {
                access::allow(origin, response.headers_mut());
            }
            response
        })
    }
}

impl Inner {
    async fn answer(&self, request: Request<Incoming>) -> Response<HttpBody> {
        let path = request.uri().path();
        // etcd 3.3 served the gateway under /v3beta.
        let path = match path.strip_prefix("/v3beta/") {
            Some(rest) => format!("/v3/{rest}"),
            None => path.to_owned(),
        };
        if let Some(gateway) = &self.gateway
            && path.starts_with("/v3/")
        {
            return gateway.answer(&path, request).await;
        }
        if path == "/version" {
            return version(request.method());
        }
        if path == "/debug/vars" {
            return match answer::only_get(request.method()) {
                Ok(()) => variables::page(&self.health.node),
                Err(refusal) => *refusal,
            };
        }
        self.health_or_metrics(&request).await
    }

    async fn health_or_metrics(&self, request: &Request<Incoming>) -> Response<HttpBody> {
        let path = request.uri().path();
        if path == "/metrics" {
            return metrics::page(&self.health, [&self.livez, &self.readyz], &self.service);
        }
        let list = [("/livez", &self.livez), ("/readyz", &self.readyz)]
            .into_iter()
            .find_map(|(name, checks)| Some((checks, path.strip_prefix(name)?)));
        if list.is_none() && path != "/health" {
            return answer::not_found();
        }
        if let Err(refusal) = answer::only_get(request.method()) {
            return *refusal;
        }
        let query = Query::of(request.uri().query());
        match list {
            Some((checks, rest)) => checks.answer(rest, &query, &self.health).await,
            None => self.health.answer(&query).await,
        }
    }
}

pub(super) fn version(method: &Method) -> Response<HttpBody> {
    if let Err(refusal) = answer::only_get(method) {
        return *refusal;
    }
    answer::whole(StatusCode::OK, answer::JSON, version_json())
}
