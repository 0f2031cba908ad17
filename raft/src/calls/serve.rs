//! The server side of a multiplexed stream. Runs calls concurrently, and responds to each when it completes.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::message::{self, Answer, PART_BYTES, Question};
use super::{CALLS_AT_ONCE, Lane};
use crate::runtime::Scope;
use crate::transport::{Messages, Refusal, RpcKind};

/// The capacity of the response queue, in parts of up to [`PART_BYTES`].
const UNWRITTEN_PARTS: usize = 64;

/// Handles the requests of one `lane` with `act`. Stops reading while [`CALLS_AT_ONCE`] calls are in flight.
///
/// Calls in flight when the stream closes run to completion, like any write in flight.
pub(crate) fn serve<F, A>(scope: &Arc<Scope>, lane: Lane, questions: Messages, act: F) -> Messages
where
    F: Fn(RpcKind, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Refusal>> + Send + 'static,
{
    let (send, answers) = mpsc::channel(UNWRITTEN_PARTS);
    drop(scope.spawn(read(scope.clone(), lane, questions, act, send)));
    ReceiverStream::new(answers).map(Ok).boxed()
}

async fn read<F, A>(scope: Arc<Scope>, lane: Lane, mut questions: Messages, act: F, send: mpsc::Sender<Bytes>)
where
    F: Fn(RpcKind, Bytes) -> A + Send + Sync + 'static,
    A: Future<Output = Result<Bytes, Refusal>> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(CALLS_AT_ONCE));
    loop {
        let question = tokio::select! {
            biased;
            () = send.closed() => return,
            question = questions.next() => question,
        };
        // A malformed request closes the stream. The peer then treats its pending calls as unanswered.
        let Some(question) = question.and_then(Result::ok).and_then(message::read_question) else { return };
        match question {
            Question::Ping => {
                if send.send(message::answer(&Answer::Pong)).await.is_err() {
                    return;
                }
            }
            Question::Call { number, kind, body } => {
                let Some(kind) = kind.filter(|kind| Lane::of(*kind) == Some(lane)) else {
                    let refusal = Refusal::Malformed("an unknown kind of message".to_owned());
                    if send.send(message::answer(&Answer::Refused { number, refusal })).await.is_err() {
                        return;
                    }
                    continue;
                };
                let place = tokio::select! {
                    biased;
                    () = send.closed() => return,
                    place = places.clone().acquire_owned() => place,
                };
                let (acting, send) = (act(kind, body), send.clone());
                drop(scope.spawn(async move {
                    let answered = acting.await;
                    send_answer(&send, number, answered).await;
                    drop(place);
                }));
            }
        }
    }
}

/// Sends a response in parts. Stops if the peer disconnects.
async fn send_answer(send: &mpsc::Sender<Bytes>, number: u64, answered: Result<Bytes, Refusal>) {
    let mut rest = match answered {
        Ok(answer) => answer,
        Err(refusal) => {
            return drop(send.send(message::answer(&Answer::Refused { number, refusal })).await);
        }
    };
    while rest.len() > PART_BYTES {
        let part = Answer::Part { number, part: rest.split_to(PART_BYTES) };
        if send.send(message::answer(&part)).await.is_err() {
            return;
        }
    }
    drop(send.send(message::answer(&Answer::Last { number, part: rest })).await);
}
