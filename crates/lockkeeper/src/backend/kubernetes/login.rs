//! Gets a token from the login program of a kubeconfig, such as `aws eks get-token`.
//!
//! The program runs for the first request, and again whenever the server rejects its token. It often takes longer than
//! a request may. So it runs on a thread of its own, outlasts the request that started it, and serves all that wait.

use std::io::{self, ErrorKind, IsTerminal};
use std::sync::Mutex;
use std::time::Duration;
use std::{fmt, thread};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use hyper::header::AUTHORIZATION;
use kube::Config;
use kube::client::{AuthError, ConfigExt};
use kube::config::ExecInteractiveMode;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::LoginFailure::{Failed, Unusable};
use super::layers::headers_of;
use super::transport::quotable;
use crate::base::lock;
use crate::engine::{Cause, StepError};
use crate::error::{InputError, InvalidInput};

/// How long one run may take. That includes a person's login in a browser.
const LOGIN_TIMEOUT: Duration = Duration::from_mins(1);

/// One run of the program.
type LoginRun = Shared<BoxFuture<'static, Result<String, LoginFailure>>>;

/// Why a run has given no token. Each text is the end of a sentence about the program.
#[derive(Clone)]
enum LoginFailure {
    /// Another run may succeed.
    Failed(String),
    /// The user must correct the setup.
    Unusable(String),
}

pub(super) struct LoginProgram {
    config: Box<Config>,
    latest: Mutex<Option<LoginRun>>,
}

impl LoginProgram {
    pub(super) fn new(mut config: Config) -> Self {
        // `kube` would give the program our standard input even if that is a pipe, whose data is meant for others.
        if let Some(exec) = &mut config.auth_info.exec
            && !io::stdin().is_terminal()
        {
            exec.interactive_mode = Some(ExecInteractiveMode::Never);
        }

        Self {
            config: Box::new(config),
            latest: Mutex::default(),
        }
    }

    /// Returns the latest token. If there is none, it waits for a run of the program.
    pub(super) async fn token(&self) -> Result<String, StepError> {
        let run = {
            let mut latest = lock(&self.latest);
            latest.take_if(|run| matches!(run.peek(), Some(Err(_))));
            latest.get_or_insert_with(|| start(Config::clone(&self.config))).clone()
        };
        run.await.map_err(|failure| match failure {
            Failed(problem) => StepError::not_sent(format!("{self} {problem}")),
            Unusable(problem) => {
                let error = InputError(InvalidInput::Configuration, format!("{self} {problem}"));
                StepError::none(Cause::Invalid(error))
            }
        })
    }

    /// Forgets a token that the server has rejected, unless another request has replaced it already.
    pub(super) fn forget(&self, rejected: &str) {
        lock(&self.latest).take_if(|run| matches!(run.peek(), Some(Ok(token)) if token == rejected));
    }

    pub(super) fn is_running(&self) -> bool {
        lock(&self.latest).as_ref().is_some_and(|run| run.peek().is_none())
    }
}

/// Names the program without its arguments, which may be secret.
impl fmt::Display for LoginProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self
            .config
            .auth_info
            .exec
            .as_ref()
            .and_then(|exec| exec.command.as_ref())
        {
            Some(command) => write!(f, "the kubeconfig's login program {command:?}"),
            None => f.write_str("the kubeconfig's login provider"),
        }
    }
}

impl fmt::Debug for LoginProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn start(config: Config) -> LoginRun {
    let (sender, result) = oneshot::channel();
    let thread = thread::Builder::new().name("lockkeeper-login".to_owned());
    let started = thread.spawn(move || drop(sender.send(run(&config))));

    let result = timeout(LOGIN_TIMEOUT, result);
    let login = async move {
        started.map_err(|error| Failed(format!("could not be started: {error}")))?;
        match result.await {
            Ok(Ok(token)) => token,
            // `kube` panics on such a token.
            Ok(Err(_)) => Err(Unusable(
                "returned a token with a character that HTTP does not allow".to_owned(),
            )),
            Err(_) => Err(Failed(format!(
                "has not finished within {LOGIN_TIMEOUT:?}; it can ask questions only on a terminal"
            ))),
        }
    };
    login.boxed().shared()
}

/// Blocks until the program has ended.
fn run(config: &Config) -> Result<String, LoginFailure> {
    let no_token = || Unusable("returned no token; if it returns a client certificate, use `kubectl proxy`".to_owned());
    let layer = config.auth_layer().map_err(|error| match error {
        kube::Error::Auth(error) => describe(&error),
        other => Failed(format!("failed: {other}")),
    })?;
    let layer = layer.ok_or_else(no_token)?;

    // If the token expires within a minute, the layer runs the program once more, for which it needs a runtime.
    let runtime = Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| Failed(format!("could not be started: {error}")))?;
    let headers = runtime.block_on(headers_of(&layer));
    let headers = headers.map_err(|error| error.downcast_ref().map_or_else(no_token, describe))?;

    let authorization = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = authorization.and_then(|value| value.strip_prefix("Bearer "));
    token.map(str::to_owned).ok_or_else(no_token)
}

/// Some of `kube`'s own messages quote the program's standard output, which may have a token.
fn describe(error: &AuthError) -> LoginFailure {
    match error {
        AuthError::AuthExecStart(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) =>
        {
            Unusable(format!("cannot be run: {error}; is it installed?"))
        }
        AuthError::AuthExecRun { out, .. } => match quotable(&String::from_utf8_lossy(&out.stderr)) {
            message if message.is_empty() => Failed(format!("failed with {}", out.status)),
            message => Failed(format!("failed with {}: {message}", out.status)),
        },
        AuthError::AuthExecParse(_) => Failed("printed something other than an ExecCredential".to_owned()),
        other => Failed(format!("failed: {other}")),
    }
}
