//! The `Routing` gRPC service.

mod access_log;
mod dns;
pub(super) mod secrets;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::rollout::{self, Outcome, OutcomeState, RequestKind, Until};
use skep_proto::route::Route;
use skep_proto::service::Service;
use skep_proto::task::Slot;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::token::TokenRole;
use skep_proto::wire;
use skep_proto::wire::routing_server::Routing;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::actor;
use crate::plan::routes::sites;
use crate::plan::routes::traefik::with_options;
use crate::routes::{self, Backend, Backends, Served, Settings, certificates, migration, pem};
use crate::rpc::errors;
use crate::state::{Answer, Change, State};

/// How often the reports of the proxies are read by those who wait for them.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Routing for Control {
    async fn list_routes(
        &self,
        request: Request<wire::ListRoutesRequest>,
    ) -> RpcResult<wire::ListRoutesResponse> {
        let state = self.read().await?;
        let served = routes::served(&state);
        let wanted = certificates::wanted(&state, &served);
        let (mut backends, reports) = (BTreeMap::new(), self.live.proxies().reports());
        let entries = served.routes.iter().map(|(service, route)| {
            let backends = backends
                .entry(service.id)
                .or_insert_with(|| Backends::of(&state, service));
            let order =
                certificates::order_for(&wanted, &route.host).filter(|_| route.tls.is_some());
            let issued = order.and_then(|it| state.certificate(&it.host)?.issued.as_ref());
            let due = order.filter(|order| order.is_due(&state, WallTime::now()));
            let message = due.map(|it| {
                it.obstacle(&state, self.store.now())
                    .unwrap_or_else(|| "being issued".to_owned())
            });
            let tasks = distinct(backends, route);
            wire::RouteEntry {
                url: route.url(),
                service: service.spec.name.clone(),
                service_id: service.id.to_string(),
                backends: tasks
                    .iter()
                    .map(|backend| backend.address.to_string())
                    .collect(),
                backend_names: tasks
                    .iter()
                    .map(|backend| task_name(&state, service, backend))
                    .collect(),
                is_redirect: route.port == 0,
                records: crate::plan::routes::dns::describe(&state, &route.host),
                issuer: order.map_or("", |it| it.issuer.word()).to_owned(),
                expires_ms: issued.map(|it| it.not_after.unix_millis()),
                message: message.unwrap_or_default(),
                failure: reports
                    .last_failure(&state, &route.url())
                    .unwrap_or_default(),
                needs: needs(&served, service, route),
            }
        });
        let mut routes = Vec::from_iter(entries);
        routes.sort_by(|one, other| one.url.cmp(&other.url));
        let root = state
            .route_key(routes::calls::INTERNAL_CA)
            .and_then(|(_, it)| pem::split_root(it));
        Ok(Response::new(wire::ListRoutesResponse {
            routes,
            warnings: self.route_warnings(&state, &served),
            settings: state
                .route_settings()
                .shown(is_administrator(&state, request.metadata())),
            internal_ca: root.map_or("", |(certificate, _)| certificate).to_owned(),
        }))
    }

    async fn update_route_settings(
        &self,
        request: Request<wire::UpdateRouteSettingsRequest>,
    ) -> RpcResult<wire::UpdateRouteSettingsResponse> {
        let mut message = request.into_inner();
        if let Some(roots) = message
            .settings
            .get_mut("acme-root")
            .filter(|it| !it.is_empty())
        {
            let invalid = |why| Status::invalid_argument(format!("--acme-root: {why}"));
            pem::certificates(roots.as_bytes()).map_err(invalid)?;
            *roots = pem::normalized(roots.as_bytes());
        }
        let credentials = message.settings.remove(dns::CREDENTIALS);
        let changed = |state: &State| {
            Settings::clone(state.route_settings())
                .with(&with_options(state, &message.settings))
                .map_err(Status::invalid_argument)
        };
        let before = self.read().await?;
        dns::verify(&before, &changed(&before)?, credentials.as_deref()).await?;
        drop(before);

        let change = |state: &State| {
            let new = changed(state)?;
            // A manager of the previous release would refuse the stored setting.
            let is_upgraded = self.cluster(state)?.feature_level >= skep_proto::level::KNOWN;
            if !is_upgraded && !new.entrypoint_options.is_empty() {
                return Err(Status::failed_precondition(
                    "the options of Traefik's entrypoints need skep 0.5.0 on all managers; run `skep swarm upgrade`",
                ));
            }
            secrets::check_settings(state, &new).map_err(Status::invalid_argument)?;
            let listens = new.reads_traefik() || state.routed().any(|(_, it)| !it.is_empty());
            if listens {
                routes::check_ports(state, &new, "").map_err(Status::failed_precondition)?;
            }
            let mut operations = Vec::from_iter(dns::store(state, &new, credentials.as_deref()));
            operations.push(state.put_route_settings(new));
            Ok(operations)
        };
        retry_on_conflict(|| self.change_routes(&message.request, &change)).await?;
        let is_about_dns =
            |name: &String| name.starts_with("dns-") || name.starts_with("floating-");
        if credentials.is_some() || message.settings.keys().any(is_about_dns) {
            self.await_dns().await?;
        }
        Ok(Response::new(Default::default()))
    }

    async fn plan_migration(
        &self,
        request: Request<wire::PlanMigrationRequest>,
    ) -> RpcResult<wire::PlanMigrationResponse> {
        let state = self.read().await?;
        let mut settings = request.into_inner().settings;
        settings.remove(dns::CREDENTIALS);
        let plan = migration::plan(&state, &settings).map_err(Status::invalid_argument)?;
        let sites = plan.sites.into_iter().map(|site| wire::PlannedSite {
            url: site.url,
            service: site.service,
            obstacle: site.obstacle,
            note: site.note,
        });
        Ok(Response::new(wire::PlanMigrationResponse {
            sites: sites.collect(),
            warnings: plan.warnings,
        }))
    }

    async fn read_access_logs(
        &self,
        request: Request<wire::ReadAccessLogsRequest>,
    ) -> RpcResult<wire::ReadAccessLogsResponse> {
        let state = self.read().await?;
        access_log::read(&state, &self.nodes, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn renew_certificate(
        &self,
        request: Request<wire::RenewCertificateRequest>,
    ) -> RpcResult<wire::RenewCertificateResponse> {
        let host = request.get_ref().host.to_ascii_lowercase();
        let change = |state: &State| {
            let wanted = certificates::wanted(state, &routes::served(state));
            let order = certificates::order_for(&wanted, &host).ok_or_else(|| {
                Status::not_found(format!(
                    "no https:// route has the host {host:?}; list routes with: skep route ls"
                ))
            })?;
            let forced = order.force(state, self.store.now());
            forced.map(|operation| vec![operation]).map_err(|why| {
                Status::failed_precondition(format!(
                    "cannot renew the certificate of {host}: {why}"
                ))
            })
        };
        retry_on_conflict(|| self.change_routes(&request.get_ref().request, &change)).await?;
        Ok(Response::new(Default::default()))
    }
}

/// Whether a call has come over the daemon's socket, or with an administrator's token.
pub(super) fn is_administrator(state: &State, metadata: &MetadataMap) -> bool {
    let caller = metadata
        .get(actor::HEADER)
        .and_then(|value| value.to_str().ok());
    caller.and_then(actor::token_name).is_none_or(|name| {
        state
            .token_named(name)
            .is_some_and(|stored| stored.token.spec.role == TokenRole::Admin)
    })
}

/// The other services without which a route is not served.
fn needs(served: &Served, service: &Service, route: &Route) -> Vec<String> {
    let definers = served.needs.get(&service.spec.name).into_iter().flatten();
    definers
        .chain(served.login(route).map(|login| &login.service.spec.name))
        .cloned()
        .collect()
}

impl Control {
    async fn change_routes(
        &self,
        request: &[u8],
        change: &(dyn Fn(&State) -> Result<Vec<Change>, Status> + Sync),
    ) -> Result<(), Status> {
        let request = wire::request_id(request).map_err(|it| errors::malformed(&it))?;
        let state = self.read().await?;
        if state.answered(request).is_none() {
            self.commit(request, Answer::Done, change(&state)?).await?;
        }
        Ok(())
    }

    fn route_warnings(&self, state: &State, served: &Served) -> Vec<String> {
        let refused = served
            .refused
            .iter()
            .map(|(it, why)| format!("service {}: {why}", it.spec.name));
        let mut warnings = BTreeSet::from_iter(refused);
        warnings.extend(
            state
                .routed()
                .flat_map(|(it, _)| routes::warnings(state, it)),
        );
        warnings.extend(
            served
                .routes
                .iter()
                .filter_map(|(_, route)| served.auth_warning(state, route)),
        );
        warnings.extend(
            served
                .routes
                .iter()
                .filter_map(|(_, route)| served.page_warning(route)),
        );
        warnings.extend(served.notes.values().cloned());
        warnings.extend(certificates::from_other_directories(state, served));
        warnings.extend(crate::plan::routes::dns::warnings(state));
        if !served.routes.is_empty() {
            let reports = self.live.proxies().reports();
            warnings.extend(reports.errors(state, 0));
            if !state.nodes().any(|node| routes::runs_proxy(state, node)) {
                let urls = sites::named(served.routes.iter().map(|(_, route)| route));
                warnings.insert(format!("no node runs a proxy, so nothing serves {urls}"));
            }
            let unconnected = served
                .routes
                .iter()
                .filter_map(|(_, it)| reports.unconnected(state, it, 0))
                .filter(|it| it.state == OutcomeState::Failed);
            let unreachable = reports.unreachable(state, self.store.now());
            warnings.extend(crate::plan::routes::proxies::isolation_warning(state));
            warnings.extend(unreachable.chain(unconnected).map(|it| it.reason));
            let down = state
                .nodes()
                .filter(|it| state.is_down(it.id) && routes::runs_proxy(state, it));
            warnings.extend(down.map(|it| {
                format!(
                    "node {} is down; if its proxy still runs, it has outdated routes and tasks",
                    it.description.hostname
                )
            }));
        }
        Vec::from_iter(warnings)
    }

    /// Like [`crate::plan::outcome`], but a deploy succeeds only once its routes are served.
    pub(super) fn outcome(
        &self,
        state: &State,
        service: &Service,
        request: rollout::Request,
    ) -> (Outcome, Option<ClusterTime>) {
        let now = self.store.now();
        let heard = self.live.last_heard(std::time::Instant::now(), now);
        let (outcome, wake_at) =
            crate::plan::confirmed_outcome(state, service, request, now, &heard);
        if matches!(
            outcome.state,
            OutcomeState::Succeeded | OutcomeState::Canary
        ) && request.kind != RequestKind::Scale
            && request.until == Until::Stays
            && let Some(outcome) = routes::readiness(
                state,
                service,
                &|| self.live.proxies().route_index(state),
                &self.live.proxies().reports(),
                &self.live.proxies().dns_report(),
                (now, WallTime::now()),
            )
        {
            return (outcome, Some(now.after(POLL_INTERVAL)));
        }
        (outcome, wake_at)
    }
}

/// One backend for each task. A former port follows the task's own, if that is still tried.
fn distinct(backends: &Backends, route: &Route) -> Vec<Backend> {
    let mut backends = Vec::from_iter(backends.of_route(route));
    backends.dedup_by_key(|backend| backend.task);
    backends
}

fn task_name(state: &State, service: &Service, backend: &Backend) -> String {
    let Some((task, node)) = state
        .task(backend.task)
        .and_then(|task| Some((task, task.node?)))
    else {
        return backend.address.to_string();
    };
    match task.slot {
        Slot::Replica(number) => format!("{}.{number}@{}", service.spec.name, state.host(node)),
        Slot::Node(_) => format!("{}@{}", service.spec.name, state.host(node)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::routes::fixture::state_with;

    #[test]
    fn only_an_administrator_sees_hashes_and_header_values() {
        let middlewares = "a.basicAuth.users=ann:SECRET\nb.headers.customRequestHeaders.X-Key=SECRET\n\
                           c.forwardauth.address=http://a?SECRET\nlan.ipallowlist.sourcerange=10.0.0.0/8";
        let state = state_with(&[], &[("traefik-middleware", middlewares)]);
        for (caller, secrets) in [("root@node-1", 3), ("token:reader@10.0.0.9", 0)] {
            let mut metadata = MetadataMap::new();
            metadata.insert(actor::HEADER, caller.parse().unwrap());
            let shown = state
                .route_settings()
                .shown(is_administrator(&state, &metadata));
            let text = &shown["traefik-middleware"];
            assert_eq!(text.matches("SECRET").count(), secrets, "{text}");
            assert!(
                text.contains("X-Key=") && text.contains("10.0.0.0/8"),
                "{text}"
            );
        }
    }
}
