//! A minimal WebDriver client that drives a headless Chromium.
//!
//! The browser and its driver are found on `PATH`. `LOCKKEEPER_BROWSER` and `LOCKKEEPER_BROWSER_DRIVER` override that.

mod base64;
mod wire;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::Process;

/// Names under which distributions install the programs.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];
const DRIVER: &str = "chromedriver";
/// Prefix of the line in which the driver prints its port.
const STARTED: &str = "ChromeDriver was started successfully on port ";
/// How many ports the driver may try.
const PORTS: usize = 10;
/// Time limit for the driver's start and for each of its responses.
const LIMIT: Duration = Duration::from_secs(60);

/// A browser with one window. Dropping it ends its processes.
#[derive(Debug)]
pub struct Browser {
    address: SocketAddr,
    session: String,
    _driver: Process,
    _profile: TempDir,
}

/// Size and colour scheme of the window.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// Width in pixels. Below 600 the browser emulates a phone.
    pub width: u32,
    /// Its height in pixels.
    pub height: u32,
    /// Whether the browser prefers the dark colour scheme.
    pub dark: bool,
}

impl Browser {
    /// Opens a window. Prints a notice and returns `None` if no browser is installed.
    ///
    /// # Panics
    ///
    /// If the installed browser does not start.
    pub async fn open(window: Window) -> Option<Self> {
        let Some((browser, driver)) = programs() else {
            println!(
                "SKIPPED: no browser here. Install chromium and chromedriver (Debian: apt-get install chromium \
                 chromium-driver), or name them in LOCKKEEPER_BROWSER and LOCKKEEPER_BROWSER_DRIVER, to run this test"
            );
            return None;
        };
        let profile = tempfile::tempdir().expect("a folder");
        let (driver, port) = start_driver(&driver).await;
        let mut opened = Self {
            address: SocketAddr::from(([127, 0, 0, 1], port)),
            session: String::new(),
            _driver: driver,
            _profile: profile,
        };
        let arguments = [
            "--headless".to_owned(),
            "--no-sandbox".to_owned(),
            "--disable-gpu".to_owned(),
            "--disable-quic".to_owned(),
            "--no-first-run".to_owned(),
            "--disable-background-networking".to_owned(),
            "--disable-component-update".to_owned(),
            "--disable-sync".to_owned(),
            "--disable-dev-shm-usage".to_owned(),
            "--hide-scrollbars".to_owned(),
            format!("--window-size={},{}", window.width, window.height),
            format!("--user-data-dir={}", opened._profile.path().display()),
        ];
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "acceptInsecureCerts": true,
            "goog:chromeOptions": {"binary": browser, "args": arguments},
            "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = opened.call("POST", "/session", Some(wanted)).await;
        opened.session = session["sessionId"].as_str().expect("a session").to_owned();
        // Override the viewport, because a headless window has a minimum width.
        let size = json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": {
            "width": window.width, "height": window.height, "deviceScaleFactor": 1, "mobile": window.width < 600,
        }});
        opened.ask("POST", "/goog/cdp/execute", Some(size)).await;
        let scheme = if window.dark { "dark" } else { "light" };
        let colours = json!({"cmd": "Emulation.setEmulatedMedia", "params": {
            "features": [{"name": "prefers-color-scheme", "value": scheme}],
        }});
        opened.ask("POST", "/goog/cdp/execute", Some(colours)).await;
        Some(opened)
    }

    /// Navigates to `url`.
    ///
    /// # Panics
    ///
    /// If the driver reports an error. This applies to all methods.
    pub async fn visit(&self, url: &str) {
        self.ask("POST", "/url", Some(json!({ "url": url }))).await;
    }

    /// Runs `script` in the page and returns its result.
    ///
    /// # Panics
    ///
    /// If the script fails.
    pub async fn run(&self, script: &str) -> Value {
        self.ask("POST", "/execute/sync", Some(json!({"script": script, "args": []})))
            .await
    }

    /// Clicks the first matching element, as a user would.
    ///
    /// # Panics
    ///
    /// If the element is missing or not clickable.
    pub async fn click(&self, selector: &str) {
        let id = self.element(selector).await;
        self.ask("POST", &format!("/element/{id}/click"), Some(json!({}))).await;
    }

    /// Replaces the content of a field by typing `text`.
    ///
    /// # Panics
    ///
    /// If there is no such field.
    pub async fn fill(&self, selector: &str, text: &str) {
        let id = self.element(selector).await;
        self.ask("POST", &format!("/element/{id}/clear"), Some(json!({}))).await;
        self.ask("POST", &format!("/element/{id}/value"), Some(json!({ "text": text })))
            .await;
    }

    /// Returns the visible text of the first matching element, or an empty string.
    pub async fn text(&self, selector: &str) -> String {
        let script = format!("return document.querySelector({})?.innerText ?? ''", json!(selector));
        self.run(&script).await.as_str().unwrap_or_default().to_owned()
    }

    /// Returns the console errors and warnings since the last call.
    ///
    /// Violations of the page's content security policy are included.
    ///
    /// # Panics
    ///
    /// If the driver does not return its log.
    pub async fn complaints(&self) -> Vec<String> {
        let log = self.ask("POST", "/se/log", Some(json!({"type": "browser"}))).await;
        let entries = log.as_array().cloned().unwrap_or_default();
        let severe = entries
            .iter()
            .filter(|entry| entry["level"] == "SEVERE" || entry["level"] == "WARNING");
        severe.map(|entry| entry["message"].to_string()).collect()
    }

    /// Asserts that no element is wider than the window.
    ///
    /// # Panics
    /// If an element is too wide, or the driver does not respond.
    pub async fn assert_fits(&self) {
        let wide = self
            .run("return document.documentElement.scrollWidth - window.innerWidth")
            .await;
        assert!(
            wide.as_i64() <= Some(0),
            "the page is {wide} pixels wider than the window"
        );
    }

    /// Saves a screenshot of the whole page as a PNG file.
    ///
    /// # Panics
    ///
    /// If it cannot be written.
    pub async fn picture(&self, file: &Path) {
        // Show running animations and transitions in their final state.
        self.run(
            "for (const one of document.getAnimations()) if (one.effect.getComputedTiming().endTime !== Infinity) one.finish()",
        )
        .await;
        let height = self
            .run("return Math.max(document.documentElement.scrollHeight, window.innerHeight)")
            .await;
        let width = self.run("return window.innerWidth").await;
        let command = json!({"cmd": "Page.captureScreenshot", "params": {
            "format": "png", "captureBeyondViewport": true,
            "clip": {"x": 0, "y": 0, "width": width, "height": height, "scale": 1},
        }});
        let shot = self.ask("POST", "/goog/cdp/execute", Some(command)).await;
        let bytes = base64::decode(shot["data"].as_str().expect("a picture"));
        assert!(bytes.starts_with(b"\x89PNG"), "a PNG");
        std::fs::write(file, bytes).expect("the picture is kept");
    }

    async fn element(&self, selector: &str) -> String {
        let wanted = json!({"using": "css selector", "value": selector});
        let found = self.ask("POST", "/element", Some(wanted)).await;
        let id = found
            .as_object()
            .and_then(|found| found.values().next())
            .and_then(Value::as_str);
        id.unwrap_or_else(|| panic!("no {selector}")).to_owned()
    }

    async fn ask(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        self.call(method, &format!("/session/{}{path}", self.session), body)
            .await
    }

    async fn call(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let (status, answer) = wire::send(self.address, method, path, body.as_ref(), LIMIT).await;
        assert!(
            status == 200,
            "the driver answered {status} to {path}: {}",
            answer["value"]["message"]
        );
        answer["value"].clone()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // End the session first, or the browser would outlive the driver's process.
        wire::end_session(self.address, &self.session);
    }
}

/// Starts the driver and returns its port.
///
/// The driver needs the same port on IPv4 and IPv6, and exits if one is in use. It is then started again on another
/// port.
async fn start_driver(program: &Path) -> (Process, u16) {
    let mut problem = None;
    for _ in 0..PORTS {
        let mut driver = Process::start(program, ["--port=0"]).expect("the driver starts");
        match driver.line_starting_with(STARTED, LIMIT).await {
            Ok(port) => return (driver, port.trim_end_matches('.').parse().expect("a port")),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => problem = Some(error),
            Err(error) => panic!("the driver did not print its port: {error}"),
        }
    }
    panic!("the driver found no port in {PORTS} tries: {problem:?}");
}

/// Browser and driver, from the environment or the path.
fn programs() -> Option<(PathBuf, PathBuf)> {
    let named = |variable: &str| std::env::var_os(variable).map(PathBuf::from);
    let browser = named("LOCKKEEPER_BROWSER").or_else(|| BROWSERS.iter().find_map(|name| on_path(name)))?;
    let driver = named("LOCKKEEPER_BROWSER_DRIVER").or_else(|| on_path(DRIVER))?;
    Some((browser, driver))
}

fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}
