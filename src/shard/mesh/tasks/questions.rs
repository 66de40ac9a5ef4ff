//! Questions: closures that a task runs on a shard, and their answers.
//!
//! A closure runs on the target shard between two commands. Its result comes back as a message, so nothing is shared.

use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::rc::Rc;

use slab::Slab;

use crate::base::shrinking::Shrink;
use crate::observe::crash;
use crate::runtime::Core;
use crate::runtime::task::Sender;
use crate::shard::control::ControlRequest;
use crate::shard::mesh::message::Job;
use crate::shard::{Env, Message, Shard, ShardIo, send_to_control};

/// The tasks of one shard that wait for a [`Message::Answer`].
#[derive(Default)]
pub(crate) struct Questions {
    /// Indexed by the answer's token.
    waiting: Slab<Sender<Box<dyn Any + Send>>>,
}

impl Questions {
    pub(crate) fn shrink(&mut self) {
        self.waiting.shrink_if_sparse();
    }

    /// Passes an answer to the task that asked.
    pub(crate) fn deliver(&mut self, token: usize, value: Box<dyn Any + Send>) {
        if let Some(question) = self.waiting.try_remove(token) {
            question.send(value);
        }
    }
}

/// Runs `f` on one shard and returns its result. Yields `None` only if the process exits first.
pub(crate) fn ask<R: Send + 'static, F: FnOnce(&mut Shard, &mut ShardIo) -> R + Send + 'static>(
    core: &Rc<Core<Shard>>,
    to: usize,
    f: F,
) -> impl Future<Output = Option<R>> + use<R, F> {
    question(core, to, |shard, io, answer| {
        let value = f(shard, io);
        answer.send_from_shard(&shard.env, &mut shard.questions, io, value);
    })
}

/// Runs `f` on every shard concurrently, dormant or not. Returns the answers in shard order.
pub(crate) async fn on_all<R: Send + 'static>(
    core: &Rc<Core<Shard>>,
    f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
) -> Vec<R> {
    let shards: Vec<usize> = (0..core.with(|shard, _| shard.env.shards())).collect();
    on_each(core, &shards, f).await
}

/// Runs `f` on the given shards concurrently. Returns the answers in the same order.
pub(crate) async fn on_each<R: Send + 'static>(
    core: &Rc<Core<Shard>>,
    shards: &[usize],
    f: impl Fn(&mut Shard, &mut ShardIo) -> R + Clone + Send + 'static,
) -> Vec<R> {
    let questions: Vec<_> = shards.iter().map(|shard| ask(core, *shard, f.clone())).collect();
    let mut answers = Vec::with_capacity(shards.len());
    for question in questions {
        answers.extend(question.await);
    }
    answers
}

/// Waits until every live shard has handled the messages that this shard has posted so far.
pub(crate) async fn sync_with_live(core: &Rc<Core<Shard>>) {
    let live = core.with(|shard, _| shard.env.live.clone());
    on_each(core, &live, |_, _| ()).await;
}

/// Waits until every shard has taken the messages that this shard has posted so far. A shard handles a message before
/// it takes the next one. Empty mailboxes get no question, so all shards of a large node can call this at once.
pub(crate) async fn drain_mailboxes(core: &Rc<Core<Shard>>) {
    let receivers: Vec<usize> =
        core.with(|shard, io| (0..shard.env.shards()).filter(|to| io.untaken(*to) > 0).collect());
    on_each(core, &receivers, |_, _| ()).await;
}

/// Runs a task on one shard and returns its result. Yields `None` only if the process exits first.
pub(crate) fn ask_task<R, W, F>(
    core: &Rc<Core<Shard>>,
    to: usize,
    work: F,
) -> impl Future<Output = Option<R>> + use<R, W, F>
where
    R: Send + 'static,
    W: Future<Output = R> + 'static,
    F: FnOnce(Rc<Core<Shard>>) -> W + Send + 'static,
{
    question(core, to, |shard, _, answer| {
        let Some((core, tasks)) = shard.env.executor() else { return };
        tasks.spawn(async move {
            let value = work(core.clone()).await;
            core.with(|shard, io| answer.send_from_shard(&shard.env, &mut shard.questions, io, value));
        });
    })
}

/// Queries the control executor, which may answer immediately or later. Yields `None` if the process exits first.
pub(crate) fn ask_control<R: Send + 'static, F: FnOnce(Answer<R>) -> ControlRequest>(
    core: &Rc<Core<Shard>>,
    question: F,
) -> impl Future<Output = Option<R>> + use<R, F> {
    let (answer, result) = expect_answer::<R>(core);
    core.with(|_, io| send_to_control(io, question(answer)));
    result
}

/// Runs `f` on one shard. `f` may answer immediately or later.
pub(super) fn question<R, F>(core: &Rc<Core<Shard>>, to: usize, f: F) -> impl Future<Output = Option<R>> + use<R, F>
where
    R: Send + 'static,
    F: FnOnce(&mut Shard, &mut ShardIo, Answer<R>) + Send + 'static,
{
    let (answer, result) = expect_answer::<R>(core);
    let command = crash::last_command();
    let job = move |shard: &mut Shard, io: &mut ShardIo| {
        crash::note_command(command);
        f(shard, io, answer);
    };
    run_on(core, to, Box::new(job));
    result
}

/// Registers a question. Returns the handle for answering it, and the future of the answer.
#[inline(never)]
fn expect_answer<R: 'static>(core: &Core<Shard>) -> (Answer<R>, impl Future<Output = Option<R>> + use<R>) {
    let (sender, receiver) = core.tasks.oneshot::<Box<dyn Any + Send>>();
    let answer = core.with(|shard, _| {
        let token = shard.questions.waiting.insert(sender);
        Answer { shard: shard.env.id, token, of: PhantomData }
    });
    (answer, async move { receiver.await.and_then(|value| value.downcast::<R>().ok()).map(|value| *value) })
}

/// Runs `job` at once if `to` is this shard, and posts it otherwise.
#[inline(never)]
fn run_on(core: &Core<Shard>, to: usize, job: Job) {
    core.with(|shard, io| if to == shard.env.id { job(shard, io) } else { io.post(to, Message::Question(job)) });
}

/// The handle with which an executor sends a result back to the task that asked for it.
pub(crate) struct Answer<R> {
    shard: usize,
    token: usize,
    of: PhantomData<fn(R)>,
}

impl<R: Send + 'static> Answer<R> {
    pub(crate) fn send(self, io: &mut ShardIo, value: R) {
        io.post(self.shard, Message::Answer { token: self.token, value: Box::new(value) });
    }

    /// Sends the result from the current shard to the task that asked. If the task is on the same shard, delivers it
    /// directly, because an executor cannot send a message to itself.
    pub(super) fn send_from_shard(self, env: &Env, questions: &mut Questions, io: &mut ShardIo, value: R) {
        if self.shard == env.id {
            questions.deliver(self.token, Box::new(value));
        } else {
            self.send(io, value);
        }
    }
}
