//! A plain connection, for preparing and inspecting a server.

use std::path::PathBuf;

use tokio::net::UnixStream;
use tokio::task::AbortHandle;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::relay::RUNTIME;

/// A connection of the superuser. It works from any runtime, and closes when it is dropped.
#[derive(Debug)]
pub struct SqlClient {
    client: Client,
    driver: AbortHandle,
}

/// Why a statement failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlError {
    /// The SQLSTATE. It is empty if the connection failed.
    pub code: String,
    /// The text of the server or the driver.
    pub message: String,
}

impl SqlError {
    fn of(error: &tokio_postgres::Error) -> Self {
        Self {
            code: error.code().map(|code| code.code().to_owned()).unwrap_or_default(),
            message: error
                .as_db_error()
                .map_or_else(|| error.to_string(), |error| error.message().to_owned()),
        }
    }
}

impl SqlClient {
    pub(super) async fn connect(socket: PathBuf) -> Result<Self, String> {
        let connecting = RUNTIME.spawn(async move {
            let stream = UnixStream::connect(socket).await.map_err(|error| error.to_string())?;
            let connected = Config::new().user("postgres").connect_raw(stream, NoTls).await;
            let (client, connection) = connected.map_err(|error| SqlError::of(&error).message)?;
            let driver = tokio::spawn(connection).abort_handle();
            Ok(Self { client, driver })
        });
        connecting.await.expect("no panic")
    }

    /// Runs statements, and returns the rows of all. Columns are separated by `|`, and NULL is empty.
    ///
    /// # Errors
    ///
    /// If a statement or the connection fails.
    pub async fn try_sql(&self, statements: &str) -> Result<Vec<String>, SqlError> {
        let messages = self.client.simple_query(statements).await;
        let messages = messages.map_err(|error| SqlError::of(&error))?;

        let mut rows = Vec::new();
        for message in messages {
            if let SimpleQueryMessage::Row(row) = message {
                let columns: Vec<_> = (0..row.len())
                    .map(|column| row.get(column).unwrap_or_default())
                    .collect();
                rows.push(columns.join("|"));
            }
        }
        Ok(rows)
    }

    /// Like [`try_sql`](Self::try_sql), but panics on an error.
    pub async fn sql(&self, statements: &str) -> Vec<String> {
        let rows = self.try_sql(statements).await;
        rows.unwrap_or_else(|error| panic!("{statements}: {error:?}"))
    }
}

impl Drop for SqlClient {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
