//! Headless Chromium, driven by WebDriver (<https://www.w3.org/TR/webdriver2/>).
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a test that cannot drive its browser ends here"
)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::loopback::{Service, free_address};
use crate::scratch::Scratch;
use crate::wait::until_counting_pauses;

/// WebDriver's code of the tab key.
pub const TAB: &str = "\u{e004}";
/// WebDriver's code of the enter key.
pub const ENTER: &str = "\u{e007}";
/// A browser starts slowly on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);
const FLAGS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --hide-scrollbars";

/// One browser with one tab. It ends when it is dropped.
pub struct Browser {
    session: String,
    driver: Service,
    folder: Scratch,
}

impl Browser {
    /// Starts a browser with a window of 1200 by 900 pixels.
    pub fn start() -> Self {
        let address = free_address().unwrap();
        let folder = Scratch::new(&format!("browser-{}", address.port())).unwrap();
        let port = format!("--port={}", address.port());
        let driver =
            Service::start("chromedriver", folder.path(), address, &on_path("chromedriver"), &[&port])
                .unwrap();
        let mut flags: Vec<String> = FLAGS.split_whitespace().map(str::to_owned).collect();
        flags.push(format!("--user-data-dir={}", folder.path().join("profile").display()));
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

    /// Loads a page.
    pub fn open(&self, url: &str) {
        self.send("url", &json!({ "url": url }));
    }

    /// Sets the size of the tab in pixels.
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

    /// Waits until an element has a table row that begins with `name`, and has the `figures` in the columns with these heads.
    #[track_caller]
    pub fn wait_for_row(&self, selector: &str, name: &str, figures: &[(&str, &str)]) {
        let rows = format!("[...document.querySelectorAll({})]", json!(format!("{selector} tbody tr")));
        let column = "[...row.closest('table').rows[0].cells].findIndex(cell => cell.textContent === head)";
        self.wait(&format!(
            "{rows}.some(row => row.cells[0].textContent === {} && {}.every(([head, text]) => row.cells[{column}]?.textContent === text))",
            json!(name),
            json!(figures)
        ));
    }

    /// Clicks on the first element that matches a selector, with the mouse.
    pub fn click(&self, selector: &str) {
        let element = self.send("element", &json!({ "using": "css selector", "value": selector }));
        let id = element.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.send(&format!("element/{id}/click"), &json!({}));
    }

    /// Loads the page again.
    pub fn reload(&self) {
        self.send("refresh", &json!({}));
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
            (self.devtools("Page.captureScreenshot", &json!({})), self.folder.path().join("image"));
        std::fs::write(&encoded, image["data"].as_str().unwrap()).unwrap();
        std::fs::write(file, Command::new("base64").arg("-d").arg(encoded).output().unwrap().stdout).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        _ = curl(&self.session).args(["-X", "DELETE"]).output();
        self.driver.kill();
    }
}

/// Returns a command that requests a URL of this machine, whatever the user's settings are.
pub fn curl(url: &str) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "300", url]);
    curl
}

fn post(url: &str, body: &Value) -> Value {
    let reply = curl(url).args(["--fail-with-body", "--data-raw", &body.to_string()]).output().unwrap();
    assert!(
        reply.status.success(),
        "{url}: {}",
        String::from_utf8_lossy(&[reply.stdout, reply.stderr].concat())
    );
    serde_json::from_slice::<Value>(&reply.stdout).unwrap()["value"].take()
}

fn on_path(program: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap();
    let found = std::env::split_paths(&path).map(|folder| folder.join(program)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("there is no {program} in the PATH; run `ops/setup test`"))
}
