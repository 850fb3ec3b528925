//! `grpc.health.v1`, answered from the same state as `/readyz`.

use std::future::ready;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health, HealthServer},
};

use crate::admin::Readiness;

/// The names that can be asked for beside `""`, each with the parts of the readiness that it does without.
pub type Services = &'static [(&'static str, &'static [&'static str])];

/// Answers for the whole process (`""`) what `/readyz` answers, and for each of `services` what `/readyz?exclude=...` does.
pub fn service(readiness: Readiness, services: Services) -> HealthServer<ReadinessHealth> {
    HealthServer::new(ReadinessHealth { readiness, services })
}

/// See [`service`].
#[derive(Debug)]
pub struct ReadinessHealth {
    readiness: Readiness,
    services: Services,
}

impl ReadinessHealth {
    fn excluded(&self, service: &str) -> Option<&'static [&'static str]> {
        let named = self.services.iter().find(|(name, _)| *name == service);
        named.map(|(_, excluded)| *excluded).or(service.is_empty().then_some(&[]))
    }
}

fn answer(is_ready: bool) -> HealthCheckResponse {
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for ReadinessHealth {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let excluded = self.excluded(&request.get_ref().service);
        let excluded = excluded.ok_or_else(|| Status::not_found("unknown service"))?;
        Ok(Response::new(answer(self.readiness.report(excluded).0)))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let Some(excluded) = self.excluded(&request.get_ref().service) else {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
            return Ok(Response::new(stream::iter([Ok(unknown)]).boxed()));
        };
        let mut last = None;
        let changes =
            self.readiness.follow(excluded).filter(move |now| ready(last.replace(*now) != Some(*now)));
        Ok(Response::new(changes.map(|is_ready| Ok(answer(is_ready))).boxed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn health_says_what_readiness_says() {
        let readiness = Readiness::new();
        let (disk, quorum) = (readiness.part("disk"), readiness.part("quorum"));
        let health = ReadinessHealth { readiness, services: &[("Reads", &["quorum"])] };
        let request = |service: &str| Request::new(HealthCheckRequest { service: service.into() });
        let check = async |service| health.check(request(service)).await.map(Response::into_inner);
        let mut watched = health.watch(request("")).await.unwrap().into_inner();
        assert_eq!(watched.next().await.unwrap().unwrap(), answer(false));
        assert_eq!(check("Reads").await.unwrap(), answer(false));
        disk.set_ready();
        assert_eq!((check("").await.unwrap(), check("Reads").await.unwrap()), (answer(false), answer(true)));
        quorum.set_ready();
        assert_eq!(watched.next().await.unwrap().unwrap(), answer(true));
        assert_eq!(check("Other").await.unwrap_err().code(), tonic::Code::NotFound);
    }
}
