//! The server side of a stream that multiplexes RPCs from another control node. It runs the calls concurrently, and responds to
//! each call as soon as that call completes.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::message::{self, PART_BYTES, Request, Response};
use super::{Lane, MAX_CALLS_IN_FLIGHT};
use crate::runtime::Scope;
use crate::transport::{Messages, Refusal, RpcKind};

/// The capacity of the response queue, in parts of up to [`PART_BYTES`].
const UNWRITTEN_PARTS: usize = 64;

/// Handles the requests of one `lane` with `handle`. Stops reading while [`MAX_CALLS_IN_FLIGHT`] calls are in flight.
///
/// Calls in flight when the stream closes run to completion, like any write in flight.
pub(crate) fn serve<F, A>(scope: &Arc<Scope>, lane: Lane, requests: Messages, handle: F) -> Messages
where
    F: Fn(RpcKind, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Refusal>> + Send + 'static,
{
    let (send, responses) = mpsc::channel(UNWRITTEN_PARTS);
    drop(scope.spawn(read(scope.clone(), lane, requests, handle, send)));
    ReceiverStream::new(responses).map(Ok).boxed()
}

async fn read<F, A>(
    scope: Arc<Scope>,
    lane: Lane,
    mut requests: Messages,
    handle: F,
    send: mpsc::Sender<Bytes>,
) where
    F: Fn(RpcKind, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Refusal>> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(MAX_CALLS_IN_FLIGHT));
    loop {
        let request = tokio::select! {
            biased;
            () = send.closed() => return,
            request = requests.next() => request,
        };
        // A malformed request closes the stream. The peer then treats its pending calls as unanswered.
        let Some(request) = request.and_then(Result::ok).and_then(message::decode_request) else { return };
        match request {
            Request::Ping => {
                if send.send(message::encode_response(&Response::Pong)).await.is_err() {
                    return;
                }
            }
            Request::Call { number, kind, body } => {
                let Some(kind) = kind.filter(|kind| Lane::of(*kind) == Some(lane)) else {
                    let refusal = Refusal::Malformed("unknown message kind".to_owned());
                    if send
                        .send(message::encode_response(&Response::Refused { number, refusal }))
                        .await
                        .is_err()
                    {
                        return;
                    }
                    continue;
                };
                let permit = tokio::select! {
                    biased;
                    () = send.closed() => return,
                    permit = permits.clone().acquire_owned() => permit,
                };
                let (handling, send) = (handle(kind, body), send.clone());
                drop(scope.spawn(async move {
                    let result = handling.await;
                    send_response(&send, number, result).await;
                    drop(permit);
                }));
            }
        }
    }
}

/// Sends a response in parts. Stops if the peer disconnects.
async fn send_response(send: &mpsc::Sender<Bytes>, number: u64, result: Result<Bytes, Refusal>) {
    let mut rest = match result {
        Ok(response) => response,
        Err(refusal) => {
            return drop(send.send(message::encode_response(&Response::Refused { number, refusal })).await);
        }
    };
    while rest.len() > PART_BYTES {
        let part = Response::Part { number, part: rest.split_to(PART_BYTES) };
        if send.send(message::encode_response(&part)).await.is_err() {
            return;
        }
    }
    drop(send.send(message::encode_response(&Response::Last { number, part: rest })).await);
}
