//! Handlers that read and reset the stock.

use crate::app::State;
use crate::problem::{Kind, PROBLEM_JSON, Problem, ProblemBody};
use crate::sale::{SaleError, TICKET};
use crate::stock::Books;
use axum::Json;
use axum::extract::State as From;
use axum::extract::rejection::JsonRejection;
use serde::Deserialize;
use utoipa::ToSchema;

const MAX_STOCK: u64 = 10_000_000;

/// The new stock.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewStock {
    /// Tickets for sale.
    #[schema(maximum = 10_000_000)]
    left: u64,
}

/// Returns the stock and its sales, as counted in the database.
#[utoipa::path(
    get,
    path = "/api/v1/stock",
    tag = "stock",
    responses(
        (status = 200, description = "The stock", body = Books),
        (status = 503, description = "The database is unavailable", body = ProblemBody, content_type = PROBLEM_JSON),
    )
)]
pub(crate) async fn show(From(state): From<State>) -> Result<Json<Books>, Problem> {
    let books = state.shop.stock.books(TICKET).await.map_err(SaleError::from)?;
    Ok(Json(books))
}

/// Resets the stock and deletes earlier sales. The next sale decides the strategy for the new stock.
#[utoipa::path(
    put,
    path = "/api/v1/stock",
    tag = "stock",
    request_body = NewStock,
    responses(
        (status = 200, description = "The new stock", body = Books),
        (status = 400, description = "Invalid body", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 409, description = "A run is in progress, here or on another instance", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 413, description = "The body is too large", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 415, description = "The body is not JSON", body = ProblemBody, content_type = PROBLEM_JSON),
        (status = 503, description = "The database or the lock server is unavailable", body = ProblemBody, content_type = PROBLEM_JSON),
    )
)]
pub(crate) async fn put(
    From(state): From<State>,
    body: Result<Json<NewStock>, JsonRejection>,
) -> Result<Json<Books>, Problem> {
    let Json(NewStock { left }) = body?;
    if left > MAX_STOCK {
        return Err(Problem::new(
            Kind::BadRequest,
            format!("left must be at most {MAX_STOCK}"),
        ));
    }

    state.runs.restock(left).await?;
    show(From(state)).await
}
