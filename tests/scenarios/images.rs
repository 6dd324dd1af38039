//! How an image name is resolved by a registry, a worker and the managers.

use std::pin::Pin;
use std::sync::Arc;

use skep_harness::in_process::{FakeWorker, SingleManager, request};
use skep_manager::api::{ImageResolver, ResolvedImage, Unresolved};
use skep_proto::channel;
use skep_proto::image::{Digest, Image, RegistryAuth};
use skep_proto::level::KNOWN;
use skep_proto::node::Role;
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};
use skep_proto::wire;
use skep_proto::wire::dispatch_client::DispatchClient;
use tonic::{Code, Status};

use crate::creation;

const NAME: &str = "postgres:17";
const FROM_REGISTRY: Digest = Digest([1; 32]);
const FROM_WORKER: Digest = Digest([2; 32]);
const FROM_MANAGER: Digest = Digest([3; 32]);

/// A registry that says the same of every name.
struct FixedResolver(Result<Digest, Unresolved>);

impl ImageResolver for FixedResolver {
    fn resolve<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a RegistryAuth>,
    ) -> Pin<Box<dyn Future<Output = Result<ResolvedImage, Unresolved>> + Send + 'a>> {
        let found = self.0.clone().map(|digest| ResolvedImage {
            digest,
            platforms: Vec::new(),
        });
        Box::pin(async { found })
    }
}

fn image(digest: Digest) -> Option<wire::Image> {
    let image = Image {
        name: NAME.into(),
        digest,
        size: 1,
        named_by: None,
    };
    Some(wire::Image::from(&image))
}

/// A cluster with such a registry, one of whose workers has named an image.
async fn cluster(registry: Result<Digest, Unresolved>) -> (SingleManager, FakeWorker) {
    let manager = SingleManager::found_with(KNOWN, Arc::new(FixedResolver(registry))).await;
    let worker = manager.worker("one").await;
    let channel = channel::connect(manager.address, Some(Role::Manager), &worker.identity).await;
    let message = wire::NameImageRequest {
        request: request(),
        image: image(FROM_WORKER),
    };
    let mut dispatch = DispatchClient::new(channel.expect("a connection"));
    dispatch.name_image(message).await.expect("a new name");
    (manager, worker)
}

/// What a new service runs.
async fn runs(manager: &SingleManager) -> Result<Option<Digest>, Status> {
    let spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new(NAME)));
    let mut user = manager.user();
    user.create_service(creation(&spec)).await?;
    let get = wire::GetRequest {
        reference: "db".into(),
        read: None,
    };
    let entry = user.get_service(get).await?.into_inner();
    let service = Service::try_from(entry.service.expect("a service")).expect("it can be read");
    Ok(service.spec.task.container.image.digest)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_takes_precedence_over_a_worker_tag() {
    let (manager, _worker) = cluster(Ok(FROM_REGISTRY)).await;
    assert_eq!(runs(&manager).await.unwrap(), Some(FROM_REGISTRY));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_tag_is_used_when_no_registry_has_the_image() {
    let (manager, _worker) = cluster(Err(Unresolved::Nowhere("nobody answers".into()))).await;
    assert_eq!(runs(&manager).await.unwrap(), Some(FROM_WORKER));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_leaves_the_name_to_the_nodes_with_a_warning() {
    let (manager, _worker) = cluster(Err(Unresolved::RateLimited("429".into()))).await;
    // Not the worker's tag either.
    assert_eq!(runs(&manager).await.unwrap(), None);
    let spec = ServiceSpec::new("other", TaskSpec::new(ContainerSpec::new(NAME)));
    let created = manager.user().create_service(creation(&spec)).await;
    let warnings = created.unwrap().into_inner().warnings.concat();
    assert!(warnings.contains("429; each node resolves"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_loaded_on_a_manager_takes_precedence() {
    let withheld = Unresolved::Withheld("it wants a login".into());
    let (manager, _worker) = cluster(Err(withheld)).await;
    let refused = runs(&manager).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("from a worker alone"),
        "{refused}"
    );
    let message = wire::PutImageRequest {
        request: request(),
        image: image(FROM_MANAGER),
    };
    manager.user().put_image(message).await.unwrap();
    assert_eq!(runs(&manager).await.unwrap(), Some(FROM_MANAGER));
}
