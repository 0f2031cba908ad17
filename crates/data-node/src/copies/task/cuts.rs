//! Passes the steps of a cut to a copy's state machine, and holds messages from copies that have made the cut already.

use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::ids::Epoch;
use tokio::sync::oneshot;

use super::{CopyTask, Waiter};
use crate::copies::task_input::{CutStep, Message};
use crate::replica::input::Input;
use crate::replica::output::Output;
use crate::replica::wire::{Answer, Request};

/// How long a message waits for a cut. Its sender would drop this copy after a second without a response.
const HOLD_MS: u64 = 500;
/// The maximum number of waiting messages. A primary has at most two in flight.
const MAX_HELD: usize = 16;

#[derive(Default)]
pub(super) struct AwaitingCut {
    /// Messages, each with its deadline.
    messages: Vec<(Message, u64)>,
    close: Option<(Cut, oneshot::Sender<()>)>,
}

impl CopyTask {
    pub(super) fn take_cut_step(&mut self, step: CutStep) {
        match step {
            CutStep::Close(cut, assigned, done) => {
                self.step(Input::CloseFor { cut, assigned });
                if let Some(done) = done {
                    self.awaiting_cut.close = Some((cut, done));
                }
            }
            CutStep::Made(cut, done) => {
                let output = self.replica.handle(self.parts.clock.boot_ms(), Input::CutMade(cut)).pop();
                let Some(Output::Inheritance(inheritance)) = output else {
                    unreachable!("a cut has the output {output:?}")
                };
                self.answer(done, *inheritance);
            }
            CutStep::Inherit(inherited, done) => {
                self.feed(Input::Inherit(inherited));
                self.answer(done, ());
            }
        }
    }

    pub(super) fn receive(&mut self, message: Message) {
        if let Some(message) = self.try_deliver(message) {
            self.awaiting_cut.messages.push((message, self.parts.clock.boot_ms().saturating_add(HOLD_MS)));
            self.step(Input::Tick);
        }
    }

    /// Returns the message if it has to wait for a cut.
    fn try_deliver(&mut self, message: Message) -> Option<Message> {
        if message.to.is_some_and(|to| {
            !self.links.is_current(to)
                || !self.replica.may_respond(to.incarnation, self.parts.lease.incarnation())
        }) {
            self.answer(message.answer, Answer::NoCopy);
            return None;
        }
        let cut = message.to.map_or(Epoch(0), |to| to.cut);
        if cut > self.replica.cut_epoch() {
            self.feed(Input::CutSeen(cut));
        }
        if !self.replica.can_admit(cut, &message.request) {
            return Some(message);
        }
        let Message { from, request, answer, .. } = message;
        if matches!(request, Request::Chunk { .. }) {
            fail_point::pass("asked", "chunk");
        }
        let ticket = self.wait(Waiter::Node(answer));
        self.step(Input::Request { ticket, from, request });
        None
    }

    pub(super) fn release_awaiting_cut(&mut self) {
        for (message, until_ms) in std::mem::take(&mut self.awaiting_cut.messages) {
            let Some(message) = self.try_deliver(message) else { continue };
            if self.parts.clock.boot_ms() < until_ms && self.awaiting_cut.messages.len() < MAX_HELD {
                self.awaiting_cut.messages.push((message, until_ms));
            } else {
                self.answer(message.answer, Answer::NotYet { epoch: message.request.epoch() });
            }
        }
        if let Some((_, done)) =
            self.awaiting_cut.close.take_if(|(cut, _)| self.replica.due_cut() == Some(*cut))
        {
            self.answer(done, ());
        }
    }
}
