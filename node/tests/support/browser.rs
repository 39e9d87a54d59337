//! Headless Chromium, driven by WebDriver (<https://www.w3.org/TR/webdriver2/>).

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::loopback::{Service, free_address};
use cluster_tests::wait::until_counting_pauses;
use serde_json::{Value, json};

use super::{fresh_directory, said};

/// A browser starts slowly on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --hide-scrollbars";

/// One browser with one tab. It ends when it is dropped.
pub struct Browser {
    session: String,
    driver: Service,
    folder: PathBuf,
}

impl Browser {
    pub fn start() -> Self {
        let (folder, address) = (fresh_directory(), free_address().unwrap());
        let port = format!("--port={}", address.port());
        let driver =
            Service::start("chromedriver", &folder, address, &on_path("chromedriver"), &[&port]).unwrap();
        let mut flags: Vec<String> = FLAGS.split_whitespace().map(str::to_owned).collect();
        flags.push(format!("--user-data-dir={}", folder.join("profile").display()));
        // With a pipe, the browser ends when its driver is killed.
        flags.push("--remote-debugging-pipe".to_owned());
        flags.extend(nix::unistd::geteuid().is_root().then(|| "--no-sandbox".to_owned()));
        let options = json!({
            "goog:chromeOptions": { "binary": on_path("chromium"), "args": flags },
            "goog:loggingPrefs": { "browser": "SEVERE" },
        });
        let url = format!("http://{address}/session");
        let session = post(&url, &json!({ "capabilities": { "alwaysMatch": options } }));
        let browser =
            Self { session: format!("{url}/{}", session["sessionId"].as_str().unwrap()), driver, folder };
        browser.resize(1200, 900);
        browser
    }

    fn send(&self, command: &str, body: &Value) -> Value {
        post(&format!("{}/{command}", self.session), body)
    }

    fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.send("goog/cdp/execute", &json!({ "cmd": command, "params": parameters }))
    }

    pub fn open(&self, url: &str) {
        self.send("url", &json!({ "url": url }));
    }

    pub fn resize(&self, width: u64, height: u64) {
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    }

    /// Sets the preferred color scheme: `light` or `dark`.
    pub fn prefer(&self, scheme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    /// Returns the value of a JavaScript expression.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.send("execute/sync", &json!({ "script": format!("return {expression}"), "args": [] }))
    }

    /// Returns the number of elements that match a selector.
    pub fn count(&self, selector: &str) -> u64 {
        self.evaluate(&format!("document.querySelectorAll({}).length", json!(selector))).as_u64().unwrap()
    }

    /// Waits until a JavaScript expression is true.
    #[track_caller]
    pub fn wait(&self, condition: &str) {
        let is_true = || self.evaluate(&format!("Boolean({condition})")) == true;
        let pause = Duration::from_millis(100);
        let waited = until_counting_pauses(condition, DEADLINE, pause, || is_true().then_some(()));
        let page = || self.evaluate("document.body.innerText");
        assert!(waited.is_ok(), "not true: {condition}\n{}\n{:?}", page(), self.errors());
    }

    /// Waits until an element shows all `pieces`. Any white space counts as one space.
    #[track_caller]
    pub fn wait_for_text(&self, selector: &str, pieces: &[&str]) {
        let text = format!(r"document.querySelector({})?.innerText.replace(/\s+/g, ' ')", json!(selector));
        self.wait(&format!("{}.every(piece => {text}.includes(piece))", json!(pieces)));
    }

    /// Presses a key for each character.
    pub fn press(&self, keys: &str) {
        let press = |key| ["keyDown", "keyUp"].map(|action| json!({ "type": action, "value": key }));
        let actions: Vec<Value> = keys.chars().flat_map(press).collect();
        self.send(
            "actions",
            &json!({ "actions": [{ "type": "key", "id": "keyboard", "actions": actions }] }),
        );
    }

    /// Returns the errors in the console since the last call: exceptions, failed requests, and violations of the security policy.
    pub fn errors(&self) -> Vec<Value> {
        self.send("se/log", &json!({ "type": "browser" })).as_array().unwrap().clone()
    }

    /// Writes what the tab shows to a PNG file.
    pub fn screenshot(&self, file: &Path) {
        let (image, encoded) =
            (self.devtools("Page.captureScreenshot", &json!({})), self.folder.join("image"));
        std::fs::write(&encoded, image["data"].as_str().unwrap()).unwrap();
        std::fs::write(file, Command::new("base64").arg("-d").arg(encoded).output().unwrap().stdout).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        _ = curl(&self.session).args(["-X", "DELETE"]).output();
        self.driver.kill();
        _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Returns a command that requests a URL of this machine, whatever the user's settings are.
pub fn curl(url: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "300", url]);
    curl
}

fn post(url: &str, body: &Value) -> Value {
    let reply = said(curl(url).args(["--fail-with-body", "--data-raw", &body.to_string()]), 0);
    serde_json::from_str::<Value>(&reply).unwrap()["value"].take()
}

fn on_path(program: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap();
    let found = std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("there is no {program} in the PATH; run `ops/setup test`"))
}
