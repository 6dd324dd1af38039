//! The receiver of the cluster's alerts.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use serde::Deserialize;
use skep_harness::cluster::pause;

use crate::site::{MANAGER, Site};
use crate::timeline::{Problem, Recorder};

#[derive(Deserialize)]
struct Message {
    started: Vec<Problem>,
    ended: Vec<Problem>,
}

/// Returns the socket of a new webhook.
pub fn add(site: &Site) -> TcpListener {
    let listen = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let listener = site.cluster.lab.in_network(MANAGER, listen).unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    site.require(&format!("notify add --after 1s team http://{address}/"));
    listener
}

pub fn receive(listener: &TcpListener, recorder: &Recorder) {
    while recorder.is_running() {
        let Ok((mut stream, _)) = listener.accept() else {
            pause(Duration::from_millis(100));
            continue;
        };
        let Message { started, ended } = read(&stream);
        let open = &mut recorder.edit().open_alerts;
        for problem in ended.iter().chain(&started) {
            open.retain(|old| (&old.name, &old.object) != (&problem.name, &problem.object));
        }
        open.extend(started);
        let response = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
        stream.write_all(response).unwrap();
    }
}

fn read(stream: &TcpStream) -> Message {
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines();
    lines.find(|line| line.as_ref().unwrap().is_empty());
    Message::deserialize(&mut serde_json::Deserializer::from_reader(reader)).unwrap()
}
