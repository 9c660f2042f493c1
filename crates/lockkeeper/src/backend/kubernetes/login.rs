//! Gets a token from the login program of a kubeconfig, such as `aws eks get-token`.
//!
//! The program runs for the first request, and again whenever the server rejects its token. It often takes longer than
//! a request may. So it runs on a thread of its own, outlasts the request that started it, and serves all that wait.

use std::sync::Mutex;
use std::time::Duration;
use std::{fmt, thread};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use kube::config::ExecConfig;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::program::LoginFailure::{self, Failed, Unusable};
use super::program::{LoginGroup, not_started, run};
use crate::base::lock;
use crate::engine::{Cause, StepError};
use crate::error::{InputError, InvalidInput};

/// How long one run may take. That includes a person's login in a browser.
const LOGIN_TIMEOUT: Duration = Duration::from_mins(1);

/// One run of the program.
struct LoginRun {
    began: Instant,
    result: Shared<BoxFuture<'static, Result<String, LoginFailure>>>,
}

pub(super) struct LoginProgram {
    exec: Box<ExecConfig>,
    latest: Mutex<Option<LoginRun>>,
}

impl LoginProgram {
    pub(super) fn new(exec: ExecConfig) -> Self {
        Self {
            exec: Box::new(exec),
            latest: Mutex::default(),
        }
    }

    /// Returns the latest token. If there is none, it waits for a run of the program.
    pub(super) async fn token(&self) -> Result<String, StepError> {
        let result = {
            let mut latest = lock(&self.latest);
            latest.take_if(|run| matches!(run.result.peek(), Some(Err(_))));
            let run = latest.get_or_insert_with(|| start(ExecConfig::clone(&self.exec)));
            run.result.clone()
        };
        result.await.map_err(|failure| match failure {
            Failed(problem) => StepError::not_sent(format!("{self} {problem}")),
            Unusable(problem) => {
                let error = InputError(InvalidInput::Configuration, format!("{self} {problem}"));
                StepError::none(Cause::Invalid(error))
            }
        })
    }

    /// Forgets a token that the server has rejected, if it is at least `min_age` old.
    ///
    /// Returns whether the next token comes from another run, which another request may have started already.
    pub(super) fn forget(&self, rejected: &str, min_age: Duration) -> bool {
        let is_rejected = |run: &LoginRun| matches!(run.result.peek(), Some(Ok(token)) if token == rejected);
        let mut latest = lock(&self.latest);
        latest.take_if(|run| is_rejected(run) && run.began.elapsed() >= min_age);
        !latest.as_ref().is_some_and(is_rejected)
    }

    pub(super) fn is_running(&self) -> bool {
        let latest = lock(&self.latest);
        latest.as_ref().is_some_and(|run| run.result.peek().is_none())
    }
}

/// Names the program without its arguments, which may be secret.
impl fmt::Display for LoginProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = self.exec.command.as_deref().unwrap_or_default();
        write!(f, "the kubeconfig's login program {command:?}")
    }
}

impl fmt::Debug for LoginProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn start(exec: ExecConfig) -> LoginRun {
    let (sender, result) = oneshot::channel();
    let thread = thread::Builder::new().name("lockkeeper-login".to_owned());
    let group = LoginGroup::for_this_process();
    let started = thread.spawn(move || drop(sender.send(run(&exec, group, LOGIN_TIMEOUT))));

    let login = async move {
        started.map_err(|error| not_started(&error))?;
        result.await.unwrap_or_else(|_| Err(Failed("failed".to_owned())))
    };
    LoginRun {
        began: Instant::now(),
        result: login.boxed().shared(),
    }
}
