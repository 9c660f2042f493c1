//! What objects do beside being held: one script each. What is sent is the object's own business.

use tokio::time::Instant;

use super::connection::Connection;
use super::hold::run;
use super::reply::Status;
use crate::engine::object::calls::Window;
use crate::engine::object::calls_of;
use crate::engine::{Answer, Operation, Reply, StepError};

pub(super) async fn operate(
    connection: &Connection,
    operation: &Operation,
    until: Instant,
) -> Result<Answer, StepError> {
    let sent = connection.server.now();
    let window = Window::of(connection, sent, until);
    let calls = calls_of(operation.target.spec);
    let (script, command) = calls.operate(operation, window)?;
    let ticket = operation.requests.sending(sent, window.use_by);
    let settled = run(connection, script, &command, sent, |told| {
        (told.status == Status::Done).then_some(())?;
        Some(Reply::Operated(calls.outcome(operation.action, told.rest)?))
    })
    .await;
    match settled {
        Ok(answer) => {
            ticket.answered();
            Ok(answer)
        }
        Err(failure) => {
            if failure.is_final() {
                ticket.answered();
            }
            Err(failure)
        }
    }
}
