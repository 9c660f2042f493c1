//! Reads the headers that `kube` would add to a request. It reveals them only as `tower` layers.

use hyper::{HeaderMap, Request, Response};
use tower::util::BoxCloneService;
use tower::{BoxError, Layer, Service, ServiceExt, service_fn};

/// The end of a stack of layers. It sends nothing, and replies with the request's headers.
type HeaderEcho = BoxCloneService<Request<String>, Response<HeaderMap>, BoxError>;

/// Returns the headers that a layer adds to a request.
pub(super) async fn headers_of<L>(layer: &L) -> Result<HeaderMap, BoxError>
where
    L: Layer<HeaderEcho, Service: Service<Request<String>, Response = Response<HeaderMap>, Error = BoxError>>,
{
    let echo = service_fn(async |request: Request<String>| Ok(Response::new(request.headers().clone())));
    let reply = layer
        .layer(BoxCloneService::new(echo))
        .oneshot(Request::default())
        .await?;
    Ok(reply.into_body())
}
