//! "Edit this document": one request locks it, later ones on any replica extend the lock, and the last releases it.
//!
//! Run `cargo run -p integrations --bin edit_lock`. It plays two users against two replicas. Set `LOCKKEEPER_URL` to use
//! a server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode};
use axum::routing::post;
use lockkeeper::{DetachedHold, Error, Keeper, Mutex};
use tower::ServiceExt;

/// How long an editor keeps a document after its last request.
const EDITING: Duration = Duration::from_mins(10);

type Reply<T> = Result<T, (StatusCode, String)>;

/// The document and the user. A real service takes the user from its login.
type Editor = (u64, String);

#[derive(Clone)]
struct Replica {
    keeper: Keeper,
    /// Stands for the session store that all replicas share. A hold's text is a secret, so it stays on the servers.
    sessions: Arc<tokio::sync::Mutex<HashMap<Editor, String>>>,
}

impl Replica {
    fn into_router(self) -> Router {
        let editing = post(begin).put(keep_editing).delete(finish);
        Router::new()
            .route("/documents/{id}/editors/{user}", editing)
            .with_state(self)
    }

    fn mutex(&self, (document, _): &Editor) -> Mutex {
        self.keeper.mutex(format!("lock:document:{document}"))
    }

    async fn hold_of(&self, editor: &Editor) -> Reply<DetachedHold> {
        match self.sessions.lock().await.get(editor) {
            Some(text) => text.parse().map_err(failure),
            None => Err((StatusCode::CONFLICT, "You are not editing this document".to_owned())),
        }
    }
}

async fn begin(State(replica): State<Replica>, Path(editor): Path<Editor>) -> Reply<StatusCode> {
    let mutex = replica.mutex(&editor);
    let guard = match mutex.try_lock().await {
        Err(error) if error.is_busy() => {
            let found = replica.keeper.inspect_holders(mutex.name()).await.map_err(failure)?;
            let note = found.holders.into_iter().find_map(|holder| holder.note);
            return Err((
                StatusCode::LOCKED,
                note.unwrap_or_else(|| "Please try again".to_owned()),
            ));
        }
        result => result.map_err(failure)?,
    };

    let note = format!("{} is editing", editor.1);
    let hold = guard.detach_with_note(EDITING, &note).await.map_err(failure)?;
    replica.sessions.lock().await.insert(editor, hold.to_text());
    Ok(StatusCode::CREATED)
}

async fn keep_editing(State(replica): State<Replica>, Path(editor): Path<Editor>) -> Reply<StatusCode> {
    let hold = replica.hold_of(&editor).await?;
    replica.mutex(&editor).extend(&hold, EDITING).await.map_err(failure)?;
    // Save the draft here, with `hold.token()` as its fencing token.
    Ok(StatusCode::NO_CONTENT)
}

async fn finish(State(replica): State<Replica>, Path(editor): Path<Editor>) -> Reply<StatusCode> {
    let hold = replica.hold_of(&editor).await?;
    replica.mutex(&editor).release(&hold).await.map_err(failure)?;
    replica.sessions.lock().await.remove(&editor);
    Ok(StatusCode::NO_CONTENT)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failure(error: Error) -> (StatusCode, String) {
    if error.is_lost() {
        return (
            StatusCode::CONFLICT,
            "Your lock has expired; reload the document".to_owned(),
        );
    }
    eprintln!("{error}");
    (StatusCode::SERVICE_UNAVAILABLE, "Please try again".to_owned())
}

async fn send(replica: &Replica, method: &str, user: &str) -> anyhow::Result<(StatusCode, String)> {
    let request = Request::builder()
        .method(method)
        .uri(format!("/documents/7/editors/{user}"));
    let response = replica
        .clone()
        .into_router()
        .oneshot(request.body(Body::empty())?)
        .await?;

    let status = response.status();
    let body = String::from_utf8(to_bytes(response.into_body(), 1_000).await?.into())?;
    println!("{method} as {user}: {status} {body}");
    Ok((status, body))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let keepers = if let Ok(url) = std::env::var("LOCKKEEPER_URL") {
        [Keeper::connect(&url).await?, Keeper::connect(&url).await?]
    } else {
        eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
        let keeper = Keeper::embedded();
        [keeper.embedded_peer()?, keeper]
    };
    let sessions = Arc::default();
    let [old, new] = keepers.map(|keeper| Replica {
        keeper,
        sessions: Arc::clone(&sessions),
    });

    assert_eq!(send(&old, "POST", "Alice").await?.0, StatusCode::CREATED);

    // A deployment replaces the replica that has locked the document.
    old.keeper.close().await;
    let blocked = (StatusCode::LOCKED, "Alice is editing".to_owned());
    assert_eq!(send(&new, "POST", "Bob").await?, blocked);

    assert_eq!(send(&new, "PUT", "Alice").await?.0, StatusCode::NO_CONTENT);
    assert_eq!(send(&new, "DELETE", "Alice").await?.0, StatusCode::NO_CONTENT);
    assert_eq!(send(&new, "POST", "Bob").await?.0, StatusCode::CREATED);
    assert_eq!(send(&new, "PUT", "Alice").await?.0, StatusCode::CONFLICT);
    assert_eq!(send(&new, "DELETE", "Bob").await?.0, StatusCode::NO_CONTENT);

    new.keeper.close().await;
    Ok(())
}
