//! The baseline for single writes: three members of Debian's etcd in a lab, with fsync and peer TLS.

use anyhow::Context;
use skep_harness::cluster::{Cluster, node};
use skep_harness::packages;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::changes::{CLIENTS, Caller, timed};
use crate::report::Times;

/// Where each member hears users of its own machine.
const CLIENT_URL: &str = "http://127.0.0.1:2379";

/// Of `etcdserverpb.PutRequest` what is needed.
#[derive(Clone, prost::Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

impl Caller for (Grpc<Channel>, Put) {
    async fn call(&mut self) -> Result<(), Status> {
        let (client, put) = self;
        client
            .ready()
            .await
            .map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let codec = ProstCodec::<Put, ()>::default();
        client
            .unary(Request::new(put.clone()), path, codec)
            .await
            .map(drop)
    }
}

/// As [`timed`]: each client puts 1 KiB under a key of its own, by a connection of its own to the leader.
pub fn measure() -> anyhow::Result<(Times, f64)> {
    let program = packages::tree(&["etcd-server"]).join("usr/bin/etcd");
    let cluster = Cluster::bare(&crate::cluster::program()?, 3);
    let mut members = Vec::new();
    for name in (1..=3).map(node) {
        members.push((
            format!("https://{}:2380", cluster.lab.address(&name)?),
            name,
        ));
    }
    let all: Vec<String> = members
        .iter()
        .map(|(at, name)| format!("{name}={at}"))
        .collect();
    for (at, name) in &members {
        let start = format!(
            "'{}' --name {name} --data-dir /run/lab/store/etcd --peer-auto-tls --listen-peer-urls {at} \
             --initial-advertise-peer-urls {at} --initial-cluster {} --listen-client-urls {CLIENT_URL} \
             --advertise-client-urls {CLIENT_URL} </dev/null >/tmp/etcd.log 2>&1 &",
            program.display(),
            all.join(",")
        );
        cluster.shell(name, &start);
    }
    let logged = |name: &str, words| {
        cluster
            .run(name, &["grep", "-q", words, "/tmp/etcd.log"])
            .code
            == 0
    };
    let leader = || {
        (1..=3)
            .map(node)
            .find(|it| logged(it, "became leader") && logged(it, "serving"))
    };
    cluster.until("a member of etcd leads", || leader().is_some());
    cluster
        .lab
        .in_network(&leader().context("no leader")?, || {
            tokio::runtime::Runtime::new()?.block_on(async {
                let mut callers = Vec::new();
                for number in 0..CLIENTS {
                    let (key, value) = (number.to_string(), vec![7; 1024]);
                    let channel = Channel::from_static(CLIENT_URL).connect().await?;
                    callers.push((Grpc::new(channel), Put { key, value }));
                }
                timed(callers).await
            })
        })?
}
