//! Lists the routes of the Docker Engine API that a daemon serves, and the JSON keys of its responses.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;

use serde_json::Value;

use crate::cluster::{Cluster, DEADLINE};

/// The routes to probe. `none` names no object, and `IMAGE` no image. The last ones change the node.
/// `/session` is missing, because it looks like no route to a request without an upgrade.
const ROUTES: &str = "
    GET /_ping /version /info /events /system/df /plugins /swarm /swarm/unlockkey
    GET /nodes /nodes/none /services /services/none /services/none/logs /tasks /tasks/none /tasks/none/logs
    GET /secrets /secrets/none /configs /configs/none /networks /networks/none /volumes /volumes/none
    GET /containers/json /containers/none/json /containers/none/archive /containers/none/export /exec/none/json
    GET /containers/none/changes /containers/none/logs /containers/none/stats /containers/none/top
    GET /images/json /images/get /images/IMAGE/get /images/IMAGE/json /images/IMAGE/history /distribution/IMAGE/json
    HEAD /_ping /containers/none/archive
    PUT /containers/none/archive
    DELETE /nodes/none /services/none /secrets/none /configs/none /networks/none /containers/none /volumes/none
    DELETE /images/IMAGE
    POST /auth /swarm/init /swarm/join /swarm/update /swarm/unlock /nodes/none/update
    POST /services/create /services/none/update /secrets/create /secrets/none/update /configs/create /configs/none/update
    POST /networks/create /networks/none/connect /networks/none/disconnect /volumes/create /commit /build
    POST /containers/create /containers/none/start /containers/none/stop /containers/none/restart /containers/none/rename
    POST /containers/none/update /containers/none/resize /containers/none/wait /containers/none/attach
    POST /containers/none/kill /containers/none/pause /containers/none/unpause /containers/none/exec
    POST /exec/none/start /exec/none/resize /images/create /images/load /images/IMAGE/tag /images/IMAGE/push
    POST /containers/prune /networks/prune /volumes/prune /images/prune /build/prune /swarm/leave";
/// Its registry is a closed port of the node.
const IMAGE: &str = "127.0.0.1:1/none";

/// Paths that return JSON for the objects of [`super::SET_UP`].
const OBJECTS: &str = "/version /info /system/df /swarm /nodes /services /services/web /tasks /secrets /configs \
    /networks /networks/front /networks/app /volumes /volumes/rows /containers/json /containers/solo/json \
    /containers/solo/top /images/json /images/skep/hello/json /images/skep/hello/history";

const FULL: &str = "docker.sock";
const DISCOVERY: &str = "docker-ro.sock";

/// A line for each route that each socket serves.
pub(super) fn routes(cluster: &Cluster) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (method, paths) in ROUTES.lines().filter_map(|it| it.trim().split_once(' ')) {
        for route in paths.split(' ') {
            let path = route.replace("IMAGE", IMAGE);
            if request(cluster, DISCOVERY, method, &path).0 != 403 {
                lines.insert(format!("route {DISCOVERY} {method} {route}"));
            }
            // No route has the method PATCH, so its response is that of a missing route.
            let missing = request(cluster, FULL, "PATCH", &path);
            let (status, body) = request(cluster, FULL, method, &path);
            if status != missing.0 || (method != "HEAD" && body != missing.1) {
                lines.insert(format!("route {FULL} {method} {route}"));
            }
        }
    }
    lines
}

/// A line for each JSON key of the lists and inspections.
pub(super) fn keys(cluster: &Cluster) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for path in OBJECTS.split_whitespace() {
        let (status, body) = request(cluster, FULL, "GET", path);
        assert_eq!(status, 200, "{path}: {body}");
        let value: Value = serde_json::from_str(&body).expect("a response in JSON");
        super::paths(&value, &format!("api {path}: "), &mut lines);
    }
    lines
}

/// Sends a request whose body, if any, is invalid. Returns the status and the body of the response.
fn request(cluster: &Cluster, socket: &str, method: &str, path: &str) -> (u16, String) {
    let socket = cluster
        .lab
        .socket("node-1")
        .expect("a node")
        .with_file_name(socket);
    let mut stream = UnixStream::connect(socket).expect("the socket of the Engine API");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let body = if method == "POST" { "{" } else { "" };
    let length = body.len();
    let text = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    stream
        .write_all(text.as_bytes())
        .expect("a request is sent");
    let mut reader = BufReader::new(stream);
    let mut response = String::new();
    reader.read_line(&mut response).expect("a status line");
    let status = response.split(' ').nth(1).and_then(|it| it.parse().ok());
    let status = status.unwrap_or_else(|| panic!("{method} {path}: {response}"));
    // The stream of events has no end.
    if path != "/events" || status != 200 {
        // The daemon resets a connection whose request it has not read to the end.
        drop(reader.read_to_string(&mut response));
    }
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    (status, body.to_owned())
}
