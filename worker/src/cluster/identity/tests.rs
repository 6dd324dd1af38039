//! Tests of joining and renewing against a test CA, over mutual TLS on loopback.

use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType, date_time_ymd,
};
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};

use super::*;
use crate::cluster::dial::by_identity;

const CLUSTER: ClusterId = ClusterId::new(5);
const SECRET: [u8; 16] = [9; 16];

struct Authority {
    root: Vec<u8>,
    key: Vec<u8>,
    /// Its clock is far ahead.
    ahead: AtomicBool,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "root");
        let root = params.self_signed(&key).unwrap();
        Self {
            root: root.der().to_vec(),
            key: key.serialize_der(),
            ahead: AtomicBool::new(false),
        }
    }

    fn sign(&self, csr: &[u8], node: NodeId, role: Role) -> Vec<u8> {
        let key = KeyPair::try_from(self.key.as_slice()).unwrap();
        let issuer = Issuer::from_ca_cert_der(&self.root.as_slice().into(), key).unwrap();
        let mut request = CertificateSigningRequestParams::from_der(&csr.into()).unwrap();
        let mut params = CertificateParams::default();
        if self.ahead.load(Ordering::SeqCst) {
            params.not_before = date_time_ymd(3000, 1, 1);
        }
        params.distinguished_name = DistinguishedName::new();
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, node.to_string());
        name.push(DnType::OrganizationalUnitName, role.to_string());
        name.push(DnType::OrganizationName, CLUSTER.to_string());
        params.subject_alt_names = [node.to_string(), role.to_string()]
            .map(|name| SanType::DnsName(name.try_into().unwrap()))
            .into();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        request.params = params;
        request.signed_by(&issuer).unwrap().der().to_vec()
    }

    fn credentials(&self, node: NodeId, role: Role) -> Credentials {
        let request = csr::request().unwrap();
        Credentials {
            chain: vec![self.sign(&request.csr, node, role)],
            key: request.key,
            root: self.root.clone(),
        }
    }
}

struct FakeCaService(Arc<Authority>);

#[tonic::async_trait]
impl wire::ca_server::Ca for FakeCaService {
    async fn root(
        &self,
        _: Request<wire::RootRequest>,
    ) -> Result<Response<wire::RootAnswer>, Status> {
        Err(Status::unimplemented("nobody asks here"))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinAnswer>, Status> {
        let request = request.into_inner();
        if request.secret != SECRET {
            return Err(Status::permission_denied(
                "the join token is not this cluster's",
            ));
        }
        let node = NodeId::new(77);
        Ok(Response::new(wire::JoinAnswer {
            chain: vec![self.0.sign(&request.csr, node, Role::Worker)],
            node: wire::WireId::to_bytes(node),
            cluster: wire::WireId::to_bytes(CLUSTER),
            role: wire::Role::from(Role::Worker).into(),
            root: self.0.root.clone(),
            managers: vec![SocketAddr::from(([127, 0, 0, 1], 1)).into()],
            ..Default::default()
        }))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewAnswer>, Status> {
        let caller = channel::caller(&request)?;
        let csr = request.into_inner().csr;
        Ok(Response::new(wire::RenewAnswer {
            chain: vec![self.0.sign(&csr, caller.node, caller.role)],
            role: wire::Role::from(caller.role).into(),
            root: self.0.root.clone(),
            ..Default::default()
        }))
    }
}

async fn serve(authority: &Arc<Authority>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let credentials = authority.credentials(NodeId::new(1), Role::Manager);
    let incoming = channel::accept(listener, &Identity::new(&credentials).unwrap()).unwrap();
    let ca_server = wire::ca_server::CaServer::new(FakeCaService(Arc::clone(authority)));
    tokio::spawn(
        channel::server()
            .add_service(ca_server)
            .serve_with_incoming(incoming),
    );
    address
}

fn join_options() -> JoinOptions {
    JoinOptions {
        hostname: "new".to_owned(),
        address: None,
        port: 2377,
        labels: Default::default(),
        availability: Availability::Active,
        request: skep_proto::ids::RequestId::new(1),
    }
}

#[test]
fn credentials_are_readable_only_by_root() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let store = IdentityStore::new(directory.path());
    assert!(store.load().unwrap().is_none());
    let credentials = Authority::new().credentials(NodeId::new(2), Role::Worker);
    store.store(&credentials).unwrap();
    assert!(store.load().unwrap() == Some(credentials));
    let file = directory.path().join("identity");
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    fs::write(&file, [9]).unwrap();
    let refused = store.load().unwrap_err().to_string();
    assert!(refused.contains("version 9"), "{refused}");
    store.forget().unwrap();
    store.forget().unwrap();
    assert!(store.load().unwrap().is_none());
}

/// Turns bits over: enough to see what went through it.
struct FakeSeal;

impl KeySeal for FakeSeal {
    fn seal(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(Some(key.iter().map(|byte| !byte).collect()))
    }

    fn open(&self, sealed: &[u8]) -> io::Result<Vec<u8>> {
        Ok(sealed.iter().map(|byte| !byte).collect())
    }
}

#[test]
fn a_sealed_key_opens_only_with_its_seal() {
    let directory = tempfile::tempdir().unwrap();
    let store = IdentityStore::new(directory.path());
    let credentials = Authority::new().credentials(NodeId::new(2), Role::Manager);
    store.store(&credentials).unwrap();
    let shows_key = || {
        let file = fs::read(directory.path().join("identity")).unwrap();
        let key = &credentials.key;
        file.windows(key.len()).any(|at| at == key)
    };
    assert!(shows_key());
    store.reseal(Some(Arc::new(FakeSeal))).unwrap();
    assert!(!shows_key(), "the key lies there as it is");
    assert!(store.load().unwrap() == Some(credentials.clone()));
    store.store(&credentials).unwrap();
    assert!(!shows_key(), "a new key was not sealed");
    let other = IdentityStore::new(directory.path());
    let refused = other.load().unwrap_err().to_string();
    assert!(refused.contains("sealed"), "{refused}");
    other.seal_with(Some(Arc::new(FakeSeal)));
    other.reseal(None).unwrap();
    assert!(shows_key());
    assert!(IdentityStore::new(directory.path()).load().unwrap() == Some(credentials.clone()));
}

#[tokio::test]
async fn a_node_joins_and_renews() {
    let authority = Arc::new(Authority::new());
    let address = serve(&authority).await;
    let token = JoinToken::new(&authority.root, SECRET);
    let joined = join(address, &token, &join_options()).await.unwrap();
    assert_eq!((joined.node, joined.role), (NodeId::new(77), Role::Worker));
    let identity = Identity::new(&joined.credentials).unwrap();
    assert_eq!(identity.peer().cluster, CLUSTER);
    let directory = tempfile::tempdir().unwrap();
    let dial = by_identity(identity.clone());
    let nobody = SocketAddr::from(([127, 0, 0, 1], 1));
    let managers = [nobody, address];
    let store = IdentityStore::new(directory.path());
    let renewed = renew(&identity, &dial, &managers, None, &store);
    assert_eq!(renewed.await.unwrap().raft, None);
    let kept = store.load().unwrap().unwrap();
    assert!(
        kept.key != joined.credentials.key,
        "each certificate has a key of its own"
    );
    assert_eq!(identity.peer().node, NodeId::new(77));
}

#[tokio::test]
async fn a_not_yet_valid_certificate_does_not_replace_a_valid_one() {
    let authority = Arc::new(Authority::new());
    let address = serve(&authority).await;
    let credentials = authority.credentials(NodeId::new(2), Role::Worker);
    let identity = Identity::new(&credentials).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let store = IdentityStore::new(directory.path());
    store.store(&credentials).unwrap();
    let dial = by_identity(identity.clone());
    authority.ahead.store(true, Ordering::SeqCst);
    let refused = renew(&identity, &dial, &[address], None, &store).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("compare the clocks"), "{refused}");
    assert!(store.load().unwrap() == Some(credentials.clone()));
    assert!(identity.holds_on(SystemTime::now()));
    authority.ahead.store(false, Ordering::SeqCst);
    let renewed = renew(&identity, &dial, &[address], None, &store).await;
    renewed.unwrap();
    assert!(store.load().unwrap() != Some(credentials));
}

#[tokio::test]
async fn a_wrong_or_foreign_token_is_refused_with_a_message() {
    let authority = Arc::new(Authority::new());
    let address = serve(&authority).await;
    let wrong = JoinToken::new(&authority.root, [1; 16]);
    let refused = join(address, &wrong, &join_options())
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("not this cluster's"), "{refused}");
    let foreign = JoinToken::new(&Authority::new().root, SECRET);
    let refused = join(address, &foreign, &join_options()).await;
    assert!(
        matches!(refused, Err(IdentityFault::Connect(_))),
        "{refused:?}"
    );
}
