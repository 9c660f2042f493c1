//! A headless Chromium, driven through WebDriver.
//!
//! The browser and its driver are found on `PATH`. `LOCKKEEPER_BROWSER` and `LOCKKEEPER_BROWSER_DRIVER` override that.

use std::fmt::Debug;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use fantoccini::wd::{Capabilities, WebDriverCompatibleCommand};
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, SemaphorePermit};
use url::Url;

use crate::skip::is_available;
use crate::{Process, real_time};

/// Names under which distributions install the programs.
const BROWSERS: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];
const DRIVER: &str = "chromedriver";
/// The browser's options, without those that depend on the window.
const OPTIONS: [&str; 13] = [
    "--headless",
    "--no-sandbox",
    "--no-first-run",
    "--hide-scrollbars",
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-software-rasterizer",
    // Even a headless browser renders these parts of its own interface, which more than doubles the cost of its start.
    "--disable-features=SpareRendererForSitePerProcess,WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,\
     WebUIReloadButton,PreloadTopChromeWebUI",
];
/// Prefix of the line in which the driver prints its port.
const STARTED: &str = "ChromeDriver was started successfully on port ";
/// How many ports the driver may try.
const PORTS: usize = 10;
/// Timeout for the driver's start and for each of its responses.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A page that draws takes a whole core, so more browsers at once would starve their own tests.
static BROWSERS_AT_ONCE: Semaphore = Semaphore::const_new(2);

/// A browser with one window. Dropping it ends its processes.
#[derive(Debug)]
pub struct Browser {
    client: Client,
    /// Runs the client. `drop` needs it to end the session while the test's own runtime is blocked.
    runtime: Option<Runtime>,
    _driver: Process,
    _profile: TempDir,
    _permit: SemaphorePermit<'static>,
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
    /// Opens a window, once fewer than two are open. Prints a notice and returns `None` if no browser is installed.
    ///
    /// # Panics
    ///
    /// If the installed browser does not start, or none is installed and [skips are forbidden](is_available).
    pub async fn open(window: Window) -> Option<Self> {
        let programs = programs();
        if !is_available(
            "a browser (Debian: apt-get install chromium chromium-driver)",
            programs.is_some(),
        ) {
            return None;
        }
        let (browser, driver) = programs?;

        let permit = BROWSERS_AT_ONCE.acquire().await.expect("it is never closed");
        let profile = tempfile::tempdir().expect("a folder");
        let (driver, port) = start_driver(&driver).await;

        let mut arguments = OPTIONS.map(str::to_owned).to_vec();
        arguments.push(format!("--window-size={},{}", window.width, window.height));
        arguments.push(format!("--user-data-dir={}", profile.path().display()));
        let capabilities: Capabilities = serde_json::from_value(json!({
            "acceptInsecureCerts": true,
            "goog:chromeOptions": {"binary": browser, "args": arguments},
            "goog:loggingPrefs": {"browser": "ALL"},
        }))
        .expect("an object");

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let connecting = runtime.spawn(async move {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            let driver_url = format!("http://127.0.0.1:{port}");
            reply("a session", builder.capabilities(capabilities).connect(&driver_url)).await
        });

        let opened = Self {
            client: connecting.await.expect("a session"),
            runtime: Some(runtime),
            _driver: driver,
            _profile: profile,
            _permit: permit,
        };
        opened.emulate(window).await;
        Some(opened)
    }

    /// Changes the size and the colour scheme of the window.
    pub async fn emulate(&self, window: Window) {
        // Override the viewport, because a headless window has a minimum width.
        let size = json!({
            "width": window.width, "height": window.height, "deviceScaleFactor": 1, "mobile": window.width < 600,
        });
        self.dev_tools("Emulation.setDeviceMetricsOverride", size).await;

        let scheme = if window.dark { "dark" } else { "light" };
        // Without a GPU, an animation keeps a core busy.
        let media = json!({"features": [
            {"name": "prefers-color-scheme", "value": scheme},
            {"name": "prefers-reduced-motion", "value": "reduce"},
        ]});
        self.dev_tools("Emulation.setEmulatedMedia", media).await;
    }

    /// Navigates to `url`.
    ///
    /// # Panics
    ///
    /// If the driver reports an error. This applies to all methods.
    pub async fn visit(&self, url: &str) {
        reply(url, self.client.goto(url)).await;
    }

    /// Runs `script` in the page and returns its result.
    ///
    /// # Panics
    ///
    /// If the script fails.
    pub async fn run(&self, script: &str) -> Value {
        reply(script, self.client.execute(script, Vec::new())).await
    }

    /// Clicks the first matching element, as a user would.
    ///
    /// # Panics
    ///
    /// If the element is missing or not clickable.
    pub async fn click(&self, selector: &str) {
        let element = reply(selector, self.client.find(Locator::Css(selector))).await;
        reply(selector, element.click()).await;
    }

    /// Replaces the content of a field by typing `text`.
    ///
    /// # Panics
    ///
    /// If there is no such field.
    pub async fn fill(&self, selector: &str, text: &str) {
        let field = reply(selector, self.client.find(Locator::Css(selector))).await;
        reply(selector, field.clear()).await;
        reply(selector, field.send_keys(text)).await;
    }

    /// Presses these keys one after another, wherever the focus is. WebDriver has characters for keys such as Tab.
    ///
    /// # Panics
    ///
    /// If the driver reports an error.
    pub async fn press(&self, keys: &str) {
        for key in keys.chars() {
            let focused = reply("the focus", self.client.active_element()).await;
            reply(keys, focused.send_keys(key.encode_utf8(&mut [0; 4]))).await;
        }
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
        let log = self.extension("se/log", json!({"type": "browser"})).await;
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
        let whole_page = "return Math.max(document.documentElement.scrollHeight, window.innerHeight)";
        self.picture_of_height(whole_page, file).await;
    }

    /// Saves a screenshot of the part of the page above an element as a PNG file.
    ///
    /// # Panics
    ///
    /// If there is no such element, or the file cannot be written.
    pub async fn picture_above(&self, selector: &str, file: &Path) {
        let element = format!("document.querySelector({})", json!(selector));
        let its_top = format!("return Math.floor({element}.getBoundingClientRect().top + window.scrollY)");
        self.picture_of_height(&its_top, file).await;
    }

    /// Saves a screenshot from the top of the page, whose height in pixels a script returns.
    async fn picture_of_height(&self, height_script: &str, file: &Path) {
        // Show running animations and transitions in their final state.
        self.run(
            "for (const one of document.getAnimations()) if (one.effect.getComputedTiming().endTime !== Infinity) one.finish()",
        )
        .await;

        let height = self.run(height_script).await;
        let width = self.run("return window.innerWidth").await;
        let options = json!({
            "format": "png", "captureBeyondViewport": true,
            "clip": {"x": 0, "y": 0, "width": width, "height": height, "scale": 1},
        });
        let shot = self.dev_tools("Page.captureScreenshot", options).await;

        let bytes = BASE64_STANDARD
            .decode(shot["data"].as_str().expect("a picture"))
            .expect("base64");
        assert!(bytes.starts_with(b"\x89PNG"), "a PNG");
        std::fs::write(file, bytes).expect("the picture is kept");
    }

    /// Sends a command of the Chrome DevTools Protocol.
    async fn dev_tools(&self, command: &str, parameters: Value) -> Value {
        self.extension("goog/cdp/execute", json!({"cmd": command, "params": parameters}))
            .await
    }

    async fn extension(&self, path: &'static str, body: Value) -> Value {
        reply(path, self.client.issue_cmd(Extension { path, body })).await
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // End the session first, or the browser would outlive the driver's process.
        if let Some(runtime) = self.runtime.take() {
            let client = self.client.clone();
            let (closed, has_closed) = mpsc::channel();
            runtime.spawn(async move { closed.send(client.close().await.is_ok()) });
            let _ = has_closed.recv_timeout(TIMEOUT);
            runtime.shutdown_background();
        }
    }
}

/// A command that Chromium's driver adds to WebDriver.
#[derive(Debug)]
struct Extension {
    path: &'static str,
    body: Value,
}

impl WebDriverCompatibleCommand for Extension {
    fn endpoint(&self, driver: &Url, session: Option<&str>) -> Result<Url, url::ParseError> {
        driver.join(&format!("session/{}/{}", session.unwrap_or_default(), self.path))
    }

    fn method_and_body(&self, _: &Url) -> (http::Method, Option<String>) {
        (http::Method::POST, Some(self.body.to_string()))
    }
}

/// Waits for the driver's reply to a request about `subject`. Panics if it is an error, or does not arrive in time.
async fn reply<T, E: Debug>(subject: &str, request: impl Future<Output = Result<T, E>>) -> T {
    match real_time::timeout(TIMEOUT, request).await {
        Ok(Ok(value)) => value,
        Ok(Err(error)) => panic!("the driver failed for {subject}: {error:?}"),
        Err(elapsed) => panic!("the driver did not reply for {subject}: {elapsed}"),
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
        match driver.line_starting_with(STARTED, TIMEOUT).await {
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
