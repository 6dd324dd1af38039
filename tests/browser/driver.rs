//! Headless Chromium, driven through WebDriver.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

/// A process that is killed when this is dropped.
pub struct Process(Child);

impl Process {
    /// Starts it, and returns the first line of its output that contains `wanted`.
    pub fn start(command: &mut Command, wanted: &str) -> (Self, String) {
        let mut process = Self(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(process.0.stdout.as_mut().unwrap())
            .lines()
            .map(Result::unwrap);
        let line = lines.find(|line| line.contains(wanted)).unwrap();
        drop(lines);
        (process, line)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub struct Browser {
    session: String,
    _driver: Process,
}

fn webdriver(method: &str, url: &str, body: &Value) -> Value {
    let mut curl = Command::new("curl");
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "-X",
        method,
        "--json",
        &body.to_string(),
        url,
    ]);
    let mut response: Value = serde_json::from_slice(&curl.output().unwrap().stdout).unwrap();
    assert!(response["value"].get("error").is_none(), "{response}");
    response["value"].take()
}

impl Browser {
    pub fn open(page: &str) -> Self {
        let (driver, line) = Process::start(
            Command::new("chromedriver").arg("--port=0"),
            "successfully on port",
        );
        let url = format!(
            "http://127.0.0.1:{}/session",
            line.trim_end_matches('.').rsplit(' ').next().unwrap()
        );
        // Labs need root, and Chromium has no sandbox for root.
        let args = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                    --disable-component-update --disable-sync --no-proxy-server --window-size=1100,720";
        let options = json!({ "goog:chromeOptions": { "args": args.split_whitespace().collect::<Vec<_>>() } });
        let created = webdriver(
            "POST",
            &url,
            &json!({ "capabilities": { "alwaysMatch": options } }),
        );
        let session = format!("{url}/{}", created["sessionId"].as_str().unwrap());
        let browser = Self {
            session,
            _driver: driver,
        };
        webdriver(
            "POST",
            &format!("{}/url", browser.session),
            &json!({ "url": page }),
        );
        browser
    }

    pub fn run(&self, script: &str) -> Value {
        webdriver(
            "POST",
            &format!("{}/execute/sync", self.session),
            &json!({ "script": script, "args": [] }),
        )
    }

    pub fn text(&self, selector: &str) -> String {
        let text = self.run(&format!(
            "return document.querySelector('{selector}')?.innerText ?? ''"
        ));
        text.as_str().unwrap().to_owned()
    }

    pub fn reload(&self) {
        webdriver("POST", &format!("{}/refresh", self.session), &json!({}));
    }

    pub fn resize(&self, width: u32, height: u32) {
        let params =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        webdriver(
            "POST",
            &format!("{}/goog/cdp/execute", self.session),
            &command,
        );
    }

    pub fn screenshot(&self, name: &str) {
        if let Ok(directory) = std::env::var("SKEP_SCREENSHOTS") {
            let encoded = webdriver("GET", &format!("{}/screenshot", self.session), &json!({}));
            let png = data_encoding::BASE64.decode(encoded.as_str().unwrap().as_bytes());
            std::fs::write(format!("{directory}/{name}.png"), png.unwrap()).unwrap();
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = Command::new("curl")
            .args(["-s", "--noproxy", "*", "-X", "DELETE", &self.session])
            .output();
    }
}
